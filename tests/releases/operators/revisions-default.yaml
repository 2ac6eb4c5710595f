# These jobs have `allowed_lateness: auto` by default.
topic: windows
description: final rows
from: { topic: orders }
time: { field: at, idle_timeout: 36500d }
group_by: [shop]
window: { tumbling: 10m }
aggregate: { total: sum(x) }
---
topic: total
description: final rows
time: { idle_timeout: 36500d }
sql: |
  SELECT shop, COUNT(*) AS n, SUM(total) AS total FROM windows GROUP BY shop
---
topic: ranking
description: final rows
time: { idle_timeout: 36500d }
sql: |
  SELECT shop, window_start, total FROM windows
  QUALIFY ROW_NUMBER() OVER (PARTITION BY shop ORDER BY total) <= 2
---
topic: over-results
description: final rows
time: { idle_timeout: 36500d }
sql: |
  SELECT shop, window_time,
    SUM(total) OVER (PARTITION BY shop ORDER BY window_time ROWS 1 PRECEDING) AS two
  FROM windows
---
topic: joined-windows
description: final rows
time: { field: at, idle_timeout: 36500d }
sql: |
  SELECT o.shop, o.window_start, o.total, p.paid
  FROM (
    SELECT shop, window_start, window_end, SUM(x) AS total
    FROM TABLE(TUMBLE(TABLE orders, DESCRIPTOR(`at`), INTERVAL '10' MINUTE))
    GROUP BY shop, window_start, window_end) o
  JOIN (
    SELECT shop, window_start, window_end, SUM(paid) AS paid
    FROM TABLE(TUMBLE(TABLE payments, DESCRIPTOR(`at`), INTERVAL '10' MINUTE))
    GROUP BY shop, window_start, window_end) p
  ON o.shop = p.shop AND o.window_start = p.window_start AND o.window_end = p.window_end
---
topic: window-pairs
description: final rows
from: { topic: orders, as: o }
join: [{ topic: payments, as: p, on: o.id = p.id, within: same window, type: inner }]
time: { field: at, idle_timeout: 36500d }
window: { tumbling: 10m }
aggregate: { x: sum(o.x), paid: sum(p.paid) }
---
topic: lookup
description: all records
from: { topic: orders, as: o }
join: [{ table: prices, as: p, on: o.shop = p.key }]
time: { field: at, idle_timeout: 36500d }
select: [o.x, p.price]
---
topic: limited
description: final rows
from: { topic: orders }
time: { field: at, idle_timeout: 36500d }
distinct: { by: [id] }
window: { tumbling: 10m }
aggregate: { total: sum(x) }
limits: { groups_per_partition: 1000 }
---
topic: with-ttl
description: final rows
time: { idle_timeout: 36500d }
forget_after: 36500d
sql: |
  SELECT shop, MAX(total) AS high FROM windows GROUP BY shop
