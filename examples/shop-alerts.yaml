# Alerts on the orders of each shop and country.
#
# The rules are judged on the results of orders-per-minute.yaml: once a minute for each shop and
# country, also if there were no orders. A group is known from its first order on.
#
# To try it:
#
#   streamgauge topic create orders --partitions 4
#   streamgauge apply -f examples/orders-per-minute.yaml examples/shop-alerts.yaml
#   examples/recent.sh examples/data/orders.jsonl | streamgauge produce orders
#   streamgauge consume shop-alerts --from-beginning
topic: shop-alerts
description: Shops that take too little or nothing, or have fewer orders than usual.
from: { topic: orders-per-minute }
rules:
  - alert: RevenueDropped
    expr: revenue < 20
    for: 2m                              # for two windows in a row
    keep_firing_for: 2m
    recover: revenue > 40                # between 20 and 40, the alert stays as it is
    labels: { severity: page }
    annotations:
      summary: "{{ $labels.shop }} took {{ $value }} in a minute in {{ $labels.country }}"
  - alert: OrdersStopped
    expr: orders = 0
    for: 5m
    labels: { severity: ticket }
    annotations:
      summary: "No orders from {{ $labels.country }} in {{ $labels.shop }}"
  - alert: UnusualOrders
    anomaly: { of: orders, direction: below, season: 1w }   # needs a week and a half day to learn
    for: 5m
    annotations:
      summary: "{{ $value }} orders in {{ $labels.shop }}, and {{ $values.usual }} are usual"
# notify: [ops]                          # needs a receiver, as in settings/receivers.yaml
