# The share of declined payments in each country, with two severities of one alert.
#
# settings/receivers.yaml routes them by `severity`, and holds back the ticket while the page fires.
#
# To try it (the sample has too few payments for an alert):
#
#   streamgauge topic create payments --partitions 2
#   streamgauge apply -f examples/declined-payments.yaml
#   examples/recent.sh examples/data/payments.jsonl | streamgauge produce payments
#   streamgauge consume declined-payments --from-beginning
topic: declined-payments
description: Payments and the share of declined ones, over the last five minutes.
from: { topic: payments }
time: { field: time, max_out_of_orderness: 5s }
group_by: [country]
window: { hopping: 5m, every: 1m }
aggregate:
  payments: count(*)
  declined: count_if(not approved)
  declined_ratio: declined / payments
---
topic: payment-alerts
from: { topic: declined-payments }
rules:
  - alert: PaymentsDeclined
    expr: declined_ratio > 0.1 and payments >= 20
    for: 5m
    labels: { severity: ticket }
    annotations:
      summary: "{{ $values.declined }} of {{ $values.payments }} payments were declined"
  - alert: PaymentsDeclined
    expr: declined_ratio > 0.3 and payments >= 20
    labels: { severity: page }
    annotations:
      summary: "{{ $values.declined }} of {{ $values.payments }} payments were declined"
