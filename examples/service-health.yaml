# Request rate, errors and p99 latency per service from OpenTelemetry spans, with an alert.
#
# The broker writes each span that it receives over OTLP as a flat record:
#
#   {"time":"2026-01-01T12:00:03.041000000Z","service":"checkout","name":"POST /pay",
#    "kind":"server","duration_ms":41.0,"status":"unset","attributes":{…},"resource":{…},…}
#
# To try it (if the broker says that port 9644 is in use, give curl the port that it names):
#
#   streamgauge serve --set streamgauge.ingest.otlp.traces.topic=spans &
#   streamgauge topic create spans
#   streamgauge apply -f examples/service-health.yaml examples/dashboards/services.yaml
#   examples/recent.sh examples/data/otlp-spans.jsonl | curl --json @- localhost:9644/v1/traces
#   streamgauge consume service-health --from-beginning
topic: service-health
description: Requests, errors and latency per service and minute, from spans.
from: { topic: spans }
time: { field: time, max_out_of_orderness: 15s }  # SDKs export every 5 s
where: kind in ('server', 'consumer')             # one span for each request that a service handles
group_by: [service]
window: { tumbling: 1m }
aggregate:
  requests: count(*)
  per_second: requests / 60
  errors: count_if(status = 'error')
  error_rate: errors / requests
  p99_ms: approx_percentile(duration_ms, 0.99)
---
topic: service-alerts
from: { topic: service-health }
rules:
  - alert: HighErrorRate
    expr: error_rate > 0.05 and requests >= 5
    annotations:
      summary: "{{ $values.errors }} of {{ $values.requests }} requests to {{ $labels.service }} failed"
