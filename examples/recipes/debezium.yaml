# Debezium's changes of a table of orders: new and deleted orders per shop and minute.
#
# Each record is Kafka Connect's envelope of a schema and a payload. The schema says that "B8Y=" is
# the price 19.90. The time is that of the commit, which deletes have too. PostgreSQL sends the old
# row of a delete only for a table with REPLICA IDENTITY FULL.
#
# To try it:
#
#   streamgauge topic create db.public.orders --partitions 1
#   streamgauge apply -f examples/recipes/debezium.yaml
#   examples/recent.sh examples/data/debezium-orders.jsonl | streamgauge produce db.public.orders
#   streamgauge consume order-changes --from-beginning
#   streamgauge consume order-change-alerts --from-beginning
topic: order-changes
from: { topic: db.public.orders, format: connect_json }
time:
  field: coalesce(nullif(source.ts_ms, 0), ts_ms)  # some snapshots have no time of a commit
  unit: ms
  max_out_of_orderness: 5s
group_by:
  shop: coalesce(after.shop, before.shop)
window: { tumbling: 1m }
aggregate:
  created: count_if(op = 'c')
  deleted: count_if(op = 'd')
  revenue: sum(after.price) filter (where op = 'c')
  largest: max(after.price)
---
topic: order-change-alerts
from: { topic: order-changes }
rules:
  - alert: LargeOrder
    expr: largest > 1000
    annotations: { summary: "{{ $labels.shop }} got an order of {{ $value }}" }
