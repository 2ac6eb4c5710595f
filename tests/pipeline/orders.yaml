topic: orders-per-minute
partitions: 4
from: { topic: orders, format: json }
time: { field: order_time, unit: ms, max_out_of_orderness: 5s, idle_timeout: 120s }
where: status = 'paid'
group_by: [shop]
window: { tumbling: 1m }
aggregate:
  orders: count(*)
  revenue: sum(amount)
  smallest: min(amount)
  largest: max(amount)
  mean_amount: avg(amount)
allowed_lateness: 0s
late: { topic: orders-late }
