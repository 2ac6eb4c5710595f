# Rate, errors and latency of each service and route, from spans.
#
# A service has one server or consumer span for each request that it handles. If spans are sampled,
# so are the counts. A service without requests has no errors, so a quiet night raises no alert.
topic: otel-services
description: Requests, errors and latency per service and minute.
from: { topic: otlp_spans, format: otlp }
time: { field: time, max_out_of_orderness: 15s }    # SDKs export every 5 s
where: kind in ('server', 'consumer')
distinct: { by: [trace_id, span_id], within: 10m }  # an exporter may send a batch twice
group_by: [service]
window: { tumbling: 1m }
aggregate:
  requests: count(*)
  per_second: requests / 60
  errors: count_if(status = 'error')
  error_rate: errors / nullif(requests, 0)
  p50_ms: approx_percentile(duration_ms, 0.5)
  p99_ms: approx_percentile(duration_ms, 0.99)
---
topic: otel-routes
description: The same for each route.
from: { topic: otlp_spans, format: otlp }
time: { field: time, max_out_of_orderness: 15s }
# Scanners ask for endless paths that match no route, and Flask names such a span after its path.
where: >
  kind in ('server', 'consumer') and (attributes ->> 'http.route' is not null or
    coalesce(attributes ->> 'http.response.status_code', attributes ->> 'http.status_code', '')
    not like '4%')
distinct: { by: [trace_id, span_id], within: 10m }
group_by: [service, route: name]                    # such as GET /orders/{id}
window: { tumbling: 1m }
aggregate:
  requests: count(*)
  errors: count_if(status = 'error')
  error_rate: errors / nullif(requests, 0)
  p99_ms: approx_percentile(duration_ms, 0.99)
---
topic: otel-route-alerts
from: { topic: otel-routes }
rules:
  - alert: RouteFails
    expr: error_rate > 0.05 and errors >= 5
    labels: { severity: page }
    annotations:
      summary: >-
        {{ $values.errors }} of {{ $values.requests }} requests to {{ $labels.route }} of
        {{ $labels.service }} failed
  - alert: RouteSlow
    expr: p99_ms > 1000 and requests >= 20
    for: 5m
    labels: { severity: ticket }
    annotations:
      summary: "The p99 latency of {{ $labels.route }} of {{ $labels.service }} is {{ $value }} ms"
---
topic: otel-activity
description: The minutes with requests in each service's last half hour, and those since the last one.
from: { topic: otel-services }
time: record
group_by: [service]
window: { hopping: 30m, every: 1m }
aggregate:
  active_minutes: count(*)
  silent_minutes: floor((epoch(window_end) - max(epoch(_timestamp))) / 60)
---
topic: otel-activity-alerts
from: { topic: otel-activity }
rules:
  # A service that is down sends no spans of errors. Only one that had requests in every minute
  # pages, so a quiet night does not. A traced health check gives any service this page.
  - alert: ServiceSilent
    expr: silent_minutes >= 5 and active_minutes >= 25
    recover: silent_minutes < 5
    no_data: keep
    labels: { severity: page }
    annotations:
      summary: "{{ $labels.service }} has stopped sending spans"
