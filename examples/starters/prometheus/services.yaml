# Rate, errors and latency of each service that exposes OpenTelemetry's HTTP histogram to Prometheus.
#
# The exporters of Java, Node and Python name it differently. The old convention has milliseconds,
# and the stable one seconds. A service that exposes both has figures for each.
#
# A redundant pair of servers must differ only in one of the `replica_labels`, or each request counts
# twice. A status has no series until its first request: `sparse_labels` are those in which such a
# series can differ from the older ones of its process.
topic: service-requests
description: Requests, errors and latency per service and minute.
from: { topic: samples }
time: { field: time, max_out_of_orderness: 15s }
where: >
  name in ('http_server_request_duration_seconds', 'http_server_request_duration_seconds_bucket',
           'http_server_request_duration_bucket', 'http_server_duration_milliseconds',
           'http_server_duration_milliseconds_bucket', 'http_server_duration_bucket')
group_by:
  service: service                        # the name of the scrape job
  convention: if(name like '%request%', 'stable', 'old')
window: { tumbling: 1m }
configs: { compression.type: gzip }
aggregate:
  samples: count(*)
  # With `name` as the series, the buckets form one histogram although their keys differ.
  latency: >
    histogram_increase(*, name, replica_labels => 'replica, prometheus_replica, __replica__',
      sparse_labels => 'http*, error*, url*, net*, server*')
  requests: histogram_count(latency)
  per_second: requests / 60
  errors: >
    histogram_count(
      histogram_increase(*, name, replica_labels => 'replica, prometheus_replica, __replica__',
        sparse_labels => 'http*, error*, url*, net*, server*')
      filter (where coalesce(attributes ->> 'http_response_status_code',
        attributes ->> 'http_status_code') like '5%'))
  error_rate: errors / nullif(requests, 0)
  p50_ms: histogram_quantile(0.5, latency) * if(convention = 'old', 1, 1000)
  p99_ms: histogram_quantile(0.99, latency) * if(convention = 'old', 1, 1000)
---
topic: service-request-alerts
from: { topic: service-requests }
rules:
  # A service that exposes both conventions has an alert for each.
  - alert: ServiceFails
    expr: error_rate > 0.05 and errors >= 5
    labels: { severity: page }
    annotations:
      summary: "{{ $values.errors }} of {{ $values.requests }} requests to {{ $labels.service }} failed"
  - alert: ServiceSlow
    expr: p99_ms > 1000 and requests >= 20
    for: 5m
    labels: { severity: ticket }
    annotations:
      summary: "The p99 latency of {{ $labels.service }} is {{ $value }} ms"
  - alert: ServiceSilent
    expr: samples = 0                     # a service without requests is still scraped
    for: 5m
    labels: { severity: ticket }
    annotations:
      summary: "{{ $labels.service }} has no HTTP metrics any more"
---
dashboard: http
title: HTTP services
charts:
  - { topic: service-requests, column: per_second, title: Requests per second }
  - { topic: service-requests, column: error_rate, unit: ratio, title: Failed requests }
  - { topic: service-requests, column: p50_ms, title: Median latency }
  - { topic: service-requests, column: p99_ms, title: p99 latency }
