# An alert for a shop without orders, between 09:00 and 20:00 local time.
#
# The alert resolves after 20:00 even if orders are still missing, and fires again the next morning.
# To keep it firing until orders return, remove the hours from `expr`, and set
# `active_time_intervals` on its route instead. It then also fires in quiet nights, but is muted.
#
# To try it (within those hours, the alert fires some 20 minutes after the sample):
#
#   streamgauge topic create orders --partitions 4
#   streamgauge apply -f examples/shop-orders.yaml
#   examples/recent.sh -w 300 examples/data/orders.jsonl | streamgauge produce orders
#   streamgauge consume shop-orders --from-beginning
topic: shop-orders
description: Paid orders per shop, in five minutes.
from: { topic: orders }
time: { field: order_time, max_out_of_orderness: 5s }
where: status = 'paid'
group_by: [shop]
window: { tumbling: 5m }
aggregate: { orders: count(*) }
---
topic: shop-hours-alerts
from: { topic: shop-orders }
forget_after: 7d  # the default of one day would forget a shop that is closed when it expires
rules:
  - alert: NoOrders
    expr: orders = 0 and hour(convert_tz(window_start, 'UTC', 'Europe/Berlin')) between 9 and 19
    for: 15m
    labels: { severity: page }
    annotations:
      summary: "{{ $labels.shop }} is open, and gets no orders"
