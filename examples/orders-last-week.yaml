# An alert for a shop that has less than half the orders of the same hour a week ago.
#
# The frame goes by time, so hours without orders do not shift it. A week is 168 hours, also across
# a change of the clocks. An hour without any order has no row: shop-orders.yaml alerts on that.
#
# To try it (`last_week` is NULL until there is a week of orders):
#
#   streamgauge topic create orders --partitions 4
#   streamgauge apply -f examples/orders-last-week.yaml
#   streamgauge produce orders < examples/data/orders.jsonl
#   streamgauge consume orders-last-week --from-beginning
topic: orders-last-week
description: Paid orders per shop and hour, beside those of a week before.
time: { max_out_of_orderness: 5s }
sql: |
  SELECT shop, orders, SUM(orders) OVER week_ago AS last_week
  FROM (SELECT shop, window_time, COUNT(*) AS orders
        FROM TUMBLE(TABLE orders, DESCRIPTOR(order_time), INTERVAL '1' HOUR)
        WHERE status = 'paid'
        GROUP BY shop, window_start, window_end, window_time)
  WINDOW week_ago AS (PARTITION BY shop ORDER BY window_time
                      RANGE BETWEEN INTERVAL '7' DAY PRECEDING AND INTERVAL '7' DAY PRECEDING)
---
topic: last-week-alerts
from: { topic: orders-last-week }
forget_after: 7d  # the default of one day would resolve the alert during a longer outage
rules:
  - alert: OrdersHalved
    expr: orders < last_week / 2 and last_week >= 20
    no_data: keep  # an hour without any order must not resolve the alert
    labels: { severity: ticket }
    annotations:
      summary: "{{ $labels.shop }} had {{ $value }} orders, and {{ $values.last_week }} a week ago"
