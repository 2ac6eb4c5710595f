# Orders and revenue. An order looks like this, with the status paid or failed:
#
#   {"time":"2026-01-01T12:00:09Z","id":"A-1001","country":"NL","amount":19.90,"status":"paid"}
topic: shop-sales
description: Orders, failed payments and revenue per country and minute.
from: { topic: orders }
time: { field: time }
distinct: { by: [id, status], within: 1h }   # a retry may send an order twice
group_by: [country]
window: { tumbling: 1m }
aggregate:
  orders: count_if(status = 'paid')
  failed: count_if(status = 'failed')
  revenue: sum(amount) filter (where status = 'paid')
---
topic: shop-sales-alerts
from: { topic: shop-sales }
rules:
  # The minimum keeps a single failure in a quiet night from paging.
  - alert: PaymentsFail
    expr: failed > orders and failed >= 5
    labels: { severity: page }
    annotations:
      summary: "{{ $values.failed }} payments from {{ $labels.country }} failed in a minute"
  # This learns each time of the week, so it needs a week and a half day, and expects quiet nights.
  - alert: FewerOrdersThanUsual
    anomaly: { of: orders, direction: below, season: 1w }
    for: 10m
    labels: { severity: ticket }
    annotations:
      summary: "{{ $value }} orders from {{ $labels.country }}, and {{ $values.usual }} are usual"
