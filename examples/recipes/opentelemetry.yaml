# OpenTelemetry's logs, as the Collector's Kafka exporter writes them, in protobuf or JSON.
#
# Each log record of a batch becomes a row. `streamgauge init opentelemetry` has more such jobs.
#
# To try it:
#
#   streamgauge topic create otlp-logs --partitions 1
#   streamgauge apply -f examples/recipes/opentelemetry.yaml
#   examples/recent.sh examples/data/otlp-logs.jsonl | streamgauge produce otlp-logs
#   streamgauge consume otlp-errors --from-beginning
#   streamgauge consume otlp-alerts --from-beginning
topic: otlp-errors
from: { topic: otlp-logs, format: otlp }
time: { field: time, max_out_of_orderness: 30s }
group_by: [service]
window: { tumbling: 1m }
aggregate:
  logs: count(*)
  errors: count_if(severity in ('ERROR', 'FATAL'))
  failed_requests: count_if(attributes['http.response.status_code'] >= 400)
---
topic: otlp-alerts
from: { topic: otlp-errors }
rules:
  - alert: MostlyErrors
    expr: errors > 0.5 * logs
    annotations: { summary: "{{ $labels.service }} logged {{ $value }} errors in a minute" }
