# These jobs declare `allowed_lateness: auto`.
topic: total-auto
description: final rows
allowed_lateness: auto
time: { idle_timeout: 36500d }
sql: |
  SELECT shop, COUNT(*) AS n, SUM(total) AS total FROM windows GROUP BY shop
---
topic: ranking-auto
description: final rows
allowed_lateness: auto
time: { idle_timeout: 36500d }
sql: |
  SELECT shop, window_start, total FROM windows
  QUALIFY ROW_NUMBER() OVER (PARTITION BY shop ORDER BY total) <= 2
---
topic: over-results-auto
description: final rows
allowed_lateness: auto
time: { idle_timeout: 36500d }
sql: |
  SELECT shop, window_time,
    SUM(total) OVER (PARTITION BY shop ORDER BY window_time ROWS 1 PRECEDING) AS two
  FROM windows
---
topic: joined-windows-auto
description: final rows
allowed_lateness: auto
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
topic: window-pairs-auto
description: final rows
allowed_lateness: auto
from: { topic: orders, as: o }
join: [{ topic: payments, as: p, on: o.id = p.id, within: same window, type: inner }]
time: { field: at, idle_timeout: 36500d }
window: { tumbling: 10m }
aggregate: { x: sum(o.x), paid: sum(p.paid) }
---
topic: lookup-auto
description: all records
allowed_lateness: auto
from: { topic: orders, as: o }
join: [{ table: prices, as: p, on: o.shop = p.key }]
time: { field: at, idle_timeout: 36500d }
select: [o.x, p.price]
---
topic: limited-auto
description: final rows
allowed_lateness: auto
from: { topic: orders }
time: { field: at, idle_timeout: 36500d }
distinct: { by: [id] }
window: { tumbling: 10m }
aggregate: { total: sum(x) }
limits: { groups_per_partition: 1000 }
---
topic: with-ttl-auto
description: final rows
allowed_lateness: auto
time: { idle_timeout: 36500d }
forget_after: 36500d
sql: |
  SELECT shop, MAX(total) AS high FROM windows GROUP BY shop
---
topic: distinct-auto
description: all records
allowed_lateness: auto
from: { topic: orders }
time: { field: at, idle_timeout: 36500d }
distinct: { by: [id], within: 30m }
select: [id, x]
---
topic: distinct-windows-auto
description: final rows
allowed_lateness: auto
from: { topic: orders }
time: { field: at, idle_timeout: 36500d }
distinct: { by: [id], within: 30m }
window: { tumbling: 10m }
aggregate: { total: sum(x) }
---
topic: first-row-auto
description: final rows
allowed_lateness: auto
time: { field: at, idle_timeout: 36500d }
forget_after: 30m
sql: |
  SELECT SUM(x) AS total FROM (
    SELECT x, `at` FROM orders QUALIFY ROW_NUMBER() OVER (PARTITION BY id ORDER BY PROCTIME()) = 1)
  GROUP BY TUMBLE(`at`, INTERVAL '10' MINUTE)
---
topic: interval-auto
description: all records
allowed_lateness: auto
from: { topic: orders, as: o }
join: [{ topic: payments, as: p, on: o.id = p.id, within: 5m, type: inner }]
time: { field: at, idle_timeout: 36500d }
select: [o.x, p.paid]
---
topic: sessions-auto
description: final rows
allowed_lateness: auto
from: { topic: orders }
time: { field: at, idle_timeout: 36500d }
group_by: [shop]
window: { session: 8m }
aggregate: { total: sum(x) }
---
topic: over-windows-auto
description: final rows
allowed_lateness: auto
time: { field: at, idle_timeout: 36500d }
sql: |
  SELECT window_time, total, LAG(total) OVER (ORDER BY window_time) AS previous
  FROM (
    SELECT window_time, SUM(x) AS total
    FROM TABLE(TUMBLE(TABLE orders, DESCRIPTOR(`at`), INTERVAL '10' MINUTE))
    GROUP BY window_start, window_end, window_time)
