# OpenTelemetry's logs, as the Collector's Kafka exporter writes them with encoding: otlp_json.
#
# A record is a batch, three lists deep. Each log record in it becomes a row with its own time, and
# can read the resource around it. Attributes are lists of keys and values, and are read by key.
#
# To try it:
#
#   streamgauge topic create otlp-logs --partitions 1
#   streamgauge apply -f examples/recipes/opentelemetry.yaml
#   examples/recent.sh examples/data/otlp-logs.jsonl | streamgauge produce otlp-logs
#   streamgauge consume otlp-errors --from-beginning
#   streamgauge consume otlp-alerts --from-beginning
topic: otlp-errors
from: { topic: otlp-logs, unnest: resourceLogs.scopeLogs.logRecords }
time:
  field: coalesce(nullif(timeUnixNano, '0'), observedTimeUnixNano)  # the first is optional
  unit: ns
  max_out_of_orderness: 30s
allowed_lateness: auto
group_by:
  service: resource.attributes['service.name']
window: { tumbling: 1m }
aggregate:
  logs: count(*)
  errors: count_if(severityNumber >= 17)
  failed_requests: count_if(attributes['http.response.status_code'] >= 400)
---
topic: otlp-alerts
from: { topic: otlp-errors }
rules:
  - alert: MostlyErrors
    expr: errors > 0.5 * logs
    annotations: { summary: "{{ $labels.service }} logged {{ $value }} errors in a minute" }
