# The log records of each service, and the errors among them.
#
# Lines that the Collector reads from files have a severity only if an operator parses it.
topic: otel-logs
description: Log records and errors per service and minute.
from: { topic: otlp_logs, format: otlp }
time: { field: time, max_out_of_orderness: 15s }
group_by: [service]
window: { tumbling: 1m }
aggregate:
  logs: count(*)
  errors: count_if(severity in ('ERROR', 'FATAL'))
---
topic: otel-log-alerts
from: { topic: otel-logs }
rules:
  - alert: ManyErrorLogs
    expr: errors >= 20
    for: 2m
    labels: { severity: ticket }
    annotations:
      summary: "{{ $labels.service }} logged {{ $value }} errors in a minute"
