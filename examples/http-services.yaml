# Rate, errors, latency and the burn rate of an error budget per service, from OpenTelemetry's HTTP
# metrics, with alerts and a dashboard.
#
# It reads the histogram http.server.request.duration, and the older http.server.duration, which
# many instrumentations still send by default. The points can come over OTLP, or from a Prometheus
# that scrapes them and writes to the same topic. A service that sends several of these metrics has
# figures for each, because they count the same requests.
# Senders must report at least once a minute, as the SDKs do by default.
#
# A redundant pair of Prometheus servers must differ only in one of the `replica_labels`, or each
# request counts twice. A status has no series until its first request: `sparse_labels` are those in
# which such a series can differ from the older ones of its process.
#
# To try it (if the broker says that port 9644 is in use, give curl the port that it names):
#
#   streamgauge serve --set streamgauge.ingest.otlp.metrics.topic=metrics &
#   streamgauge topic create metrics
#   streamgauge apply -f examples/http-services.yaml
#   examples/recent.sh examples/data/otlp-metrics.jsonl | curl --json @- localhost:9644/v1/metrics
#   streamgauge consume http-alerts --from-beginning
topic: http-services
description: Requests, errors and latency per service and minute.
from: { topic: metrics }
time: { field: time, max_out_of_orderness: 15s }
where: >
  name in ('http.server.request.duration', 'http_server_request_duration_seconds',
           'http_server_request_duration_seconds_bucket',
           'http.server.duration', 'http_server_duration_milliseconds',
           'http_server_duration_milliseconds_bucket')
group_by:
  service: service
  metric: name
  convention: if(name like '%request%', 'stable', 'old')   # in seconds, and in milliseconds
window: { tumbling: 1m }
configs: { compression.type: gzip }
aggregate:
  reports: count(*)
  latency: >                              # for rollups: histogram_merge(latency)
    histogram_increase(*, replica_labels => 'replica, prometheus_replica, __replica__',
      sparse_labels => 'http*, error*, url*, net*, server*')
  requests: histogram_count(latency)
  per_second: requests / 60
  # Unlike attributes['…'], json_value gives no warning about a name that no record has.
  errors: >
    histogram_count(
      histogram_increase(*, replica_labels => 'replica, prometheus_replica, __replica__',
        sparse_labels => 'http*, error*, url*, net*, server*')
      filter (where coalesce(
        json_value(attributes, '$["http.response.status_code"]'),
        json_value(attributes, '$["http.status_code"]'),
        json_value(attributes, '$.http_response_status_code'),
        json_value(attributes, '$.http_status_code')) like '5%'))
  error_rate: errors / nullif(requests, 0)
  p50_ms: histogram_quantile(0.5, latency) * if(convention = 'old', 1, 1000)
  p99_ms: histogram_quantile(0.99, latency) * if(convention = 'old', 1, 1000)
  within_250ms: histogram_fraction(0, if(convention = 'old', 250, 0.25), latency)
---
# At a burn rate of 1, the errors use up exactly the budget of an objective of 99.9 %.
# Each AVG has one row. With MAX, a dashboard's figure would show the peak of its time range.
topic: http-burn
description: How fast each service uses its error budget, over an hour and over five minutes.
sql: |
  WITH ranges AS (
    SELECT '1h' AS length, window_time AS t, service, metric, SUM(requests) AS requests,
      SUM(errors) / NULLIF(SUM(requests), 0) / 0.001 AS burn
    FROM TABLE(HOP(TABLE `http-services`, DESCRIPTOR(_timestamp),
      INTERVAL '1' MINUTE, INTERVAL '1' HOUR))
    GROUP BY window_start, window_end, window_time, service, metric
    UNION ALL
    SELECT '5m', window_time, service, metric, SUM(requests),
      SUM(errors) / NULLIF(SUM(requests), 0) / 0.001
    FROM TABLE(HOP(TABLE `http-services`, DESCRIPTOR(_timestamp),
      INTERVAL '1' MINUTE, INTERVAL '5' MINUTE))
    GROUP BY window_start, window_end, window_time, service, metric)
  SELECT service, metric,
    AVG(requests) FILTER (WHERE length = '1h') AS requests_1h,
    AVG(burn) FILTER (WHERE length = '1h') AS burn_1h,
    AVG(burn) FILTER (WHERE length = '5m') AS burn_5m
  FROM ranges
  GROUP BY service, metric, TUMBLE(t, INTERVAL '1' MINUTE)
---
topic: http-alerts
from: { topic: http-services }
rules:
  - alert: HighErrorRate
    expr: error_rate > 0.05 and requests >= 20
    for: 3m
    labels: { severity: ticket }
    annotations:
      summary: "{{ $values.errors }} of {{ $values.requests }} requests to {{ $labels.service }} failed"
  - alert: SlowRequests
    expr: p99_ms > 1000 and requests >= 20
    for: 5m
    labels: { severity: ticket }
    annotations:
      summary: "The p99 latency of {{ $labels.service }} is {{ $value }} ms"
  - alert: ServiceSilent
    expr: reports = 0                     # cumulative metrics are reported without requests too
    for: 5m
    labels: { severity: page }
    annotations:
      summary: "{{ $labels.service }} has stopped sending HTTP metrics"
# notify: [ops]                           # needs a receiver, as in settings/receivers.yaml
---
topic: http-burn-alerts
from: { topic: http-burn }
rules:
  # At 14.4, an hour uses 2 % of a budget for 30 days. The short window ends the alert promptly.
  - alert: ErrorBudgetBurning
    expr: burn_1h > 14.4 and burn_5m > 14.4 and requests_1h >= 100
    labels: { severity: page }
    annotations:
      summary: "{{ $labels.service }} uses its error budget {{ $value }} times too fast"
# notify: [ops]
---
dashboard: http-services
title: HTTP services
charts:
  - { topic: http-services, column: per_second, title: Requests per second, size: wide }
  - { topic: http-services, column: error_rate, unit: ratio }
  - { topic: http-services, column: p99_ms, unit: milliseconds, title: p99 latency }
  - { topic: http-services, column: p50_ms, unit: milliseconds, title: Median latency }
  - { topic: http-services, column: within_250ms, unit: ratio,
      title: Share of requests within 250 ms }
  - { topic: http-burn, column: burn_1h, title: Burn rate over an hour }
  - { topic: http-burn, column: burn_5m, title: Burn rate over five minutes }
