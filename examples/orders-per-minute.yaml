# Orders and revenue per shop and country, minute by minute.
#
# Orders look like this. `order_time` is when the customer paid; a result waits 5 s for orders that
# are out of order, and a later one revises it:
#
#   {"shop":"amber","customer":{"country":"NL"},"amount":19.90,"status":"paid","order_time":"2026-01-01T12:00:03.250Z"}
#
# To try it:
#
#   streamgauge topic create orders --partitions 4
#   streamgauge apply -f examples/orders-per-minute.yaml
#   examples/recent.sh examples/data/orders.jsonl | streamgauge produce orders
#   streamgauge consume orders-per-minute --from-beginning --key-separator ' '
topic: orders-per-minute
partitions: 4
from: { topic: orders, format: json }
time: { field: order_time, max_out_of_orderness: 5s, idle_timeout: 10s }
where: status = 'paid'
group_by: [shop, country: customer.country]
window: { tumbling: 1m }
aggregate:
  orders: count(*)
  revenue: sum(amount)
  mean_amount: avg(amount)
late: { topic: orders-late }
