# Revenue per shop every five seconds, for a screen on the wall.
#
# This reads the same orders as orders-per-minute.yaml, but waits only 2 s for late ones. So results
# come sooner, and more orders are too late for them. Orders that cannot be read (not JSON, an amount
# that is not a number, no order_time) go to a topic of their own.
#
# To try it:
#
#   streamgauge topic create orders --partitions 4
#   streamgauge apply -f examples/revenue-live.yaml
#   while sleep 0.1; do
#     echo '{"shop":"amber","amount":19.90,"status":"paid","order_time":'$(date +%s)'}'
#   done | streamgauge produce orders
#   streamgauge consume revenue-live       # in a second terminal
topic: revenue-live
description: Paid orders and revenue per shop, every five seconds.
from: { topic: orders, format: json }
time: { field: order_time, max_out_of_orderness: 2s, idle_timeout: 5s }
where: status = 'paid'
group_by: [shop]
window: { tumbling: 5s }
aggregate:
  orders: count(*)
  revenue: sum(amount)
dead_letter: { topic: orders-unreadable }
