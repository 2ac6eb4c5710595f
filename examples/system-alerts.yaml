# Alerts on the services of the shop.
#
# The rules are judged on the results of request-health.yaml: every ten seconds, for each service, on
# the requests of the last minute.
#
# To try it:
#
#   streamgauge topic create requests --partitions 2
#   streamgauge apply -f examples/request-health.yaml examples/system-alerts.yaml
#   streamgauge produce requests < examples/data/requests.jsonl
#   streamgauge consume system-alerts --from-beginning
topic: system-alerts
description: Services that fail, answer slowly, or are asked for nothing at all.
from: { topic: request-health }
rules:
  - alert: ServiceFails
    expr: error_rate > 0.2
    for: 10s
    recover: error_rate < 0.1
    labels: { severity: page }
    annotations:
      summary: "{{ $values.failed }} of {{ $values.requests }} requests to {{ $labels.service }} failed"
  - alert: ServiceSlow
    expr: p99_ms > 2000
    for: 1m
    labels: { severity: ticket }
    annotations:
      summary: "One in a hundred requests to {{ $labels.service }} takes {{ $value }} ms"
  - alert: ServiceSilent
    expr: requests = 0
    for: 1m
    labels: { severity: page }
    annotations:
      summary: "No request has come to {{ $labels.service }} for a while"
# notify: [ops]                          # needs a receiver, as in settings/receivers.yaml
