# Top-N, deduplication, OVER and sorting.
topic: top
description: final rows
from: { topic: orders }
where: id < 99
select: [shop, id, amount]
top: { n: 3, by: amount, per: [shop] }
---
topic: top-ttl
description: final rows
from: { topic: visits }
time: { field: at, idle_timeout: 36500d }
select: [who, ms]
top: { n: 2, by: ms, per: [who] }
forget_after: 10m
---
topic: top-of-upserts
description: final rows
from: { topic: tickets, changelog: upsert }
select: [shop, cost]
top: { n: 2, by: cost, per: [shop] }
---
topic: top-per-window
description: final rows
from: { topic: orders }
time: { field: at, max_out_of_orderness: 2m, idle_timeout: 36500d }
group_by: [who]
window: { tumbling: 10m }
aggregate: { total: sum(amount) }
top: { n: 2, by: total }
---
topic: top-records-per-window
description: final rows
time: { max_out_of_orderness: 2m, idle_timeout: 36500d }
sql: |
  SELECT window_start, window_end, id, amount
  FROM TABLE(TUMBLE(TABLE orders, DESCRIPTOR(`at`), INTERVAL '10' MINUTE))
  QUALIFY ROW_NUMBER() OVER (PARTITION BY window_start, window_end ORDER BY amount DESC) <= 3
---
topic: rank-with-ties
description: final rows
sql: |
  SELECT * FROM (
    SELECT id, amount, RANK() OVER (ORDER BY amount) AS place FROM orders WHERE shop = 'elm')
  WHERE place <= 3
---
topic: dense-rank
description: final rows
sql: |
  SELECT * FROM (
    SELECT id, amount, DENSE_RANK() OVER (ORDER BY amount) AS place FROM orders)
  WHERE place <= 6
---
topic: distinct
description: all records
from: { topic: visits }
distinct: { by: [id] }
select: [id, ms]
---
topic: distinct-within
description: all records
from: { topic: visits }
time: { field: at, idle_timeout: 36500d }
distinct: { by: [id], within: 10m }
select: [id, ms]
---
topic: distinct-windows
description: all records
from: { topic: orders }
time: { field: at, max_out_of_orderness: 2m, idle_timeout: 36500d }
distinct: { by: [shop, who] }
window: { tumbling: 1h }
aggregate: { n: count(*), total: sum(amount) }
---
topic: last-arrival
description: final rows
sql: |
  SELECT shop, COUNT(*) AS customers, SUM(id) AS ids FROM (
    SELECT shop, id FROM orders WHERE id <= 13
    QUALIFY ROW_NUMBER() OVER (PARTITION BY who ORDER BY PROCTIME() DESC) = 1)
  GROUP BY shop
---
topic: earliest-row
description: final rows
time: { max_out_of_orderness: 2m, idle_timeout: 36500d }
sql: |
  SELECT who, shop, id FROM orders
  QUALIFY ROW_NUMBER() OVER (PARTITION BY who, shop ORDER BY `at`) = 1
---
# Order 11 arrives after the upgrade, and is older than the stored order 10.
topic: latest-row
description: final rows
time: { max_out_of_orderness: 2m, idle_timeout: 36500d }
sql: |
  SELECT shop, id FROM orders WHERE id <= 11
  QUALIFY ROW_NUMBER() OVER (PARTITION BY shop ORDER BY `at` DESC) = 1
---
topic: over
description: all records
time: { max_out_of_orderness: 2m, idle_timeout: 36500d }
sql: |
  SELECT id,
    SUM(amount) OVER (PARTITION BY shop ORDER BY `at`) AS so_far,
    MAX(amount) OVER (PARTITION BY shop ORDER BY `at` ROWS 2 PRECEDING) AS high,
    SUM(amount) OVER (PARTITION BY who ORDER BY `at`
      RANGE BETWEEN INTERVAL '6' MINUTE PRECEDING AND CURRENT ROW) AS recent,
    LAG(id, 2, 0) OVER (PARTITION BY who ORDER BY `at`) AS two_before,
    ROW_NUMBER() OVER (PARTITION BY shop ORDER BY `at`) AS n
  FROM orders
---
topic: over-arrival
description: all records
sql: |
  SELECT id, LAG(id) OVER (PARTITION BY who ORDER BY PROCTIME()) AS previous,
    COUNT(*) OVER (PARTITION BY who ORDER BY PROCTIME()) AS n
  FROM orders
---
topic: over-ttl
description: all records
time: { idle_timeout: 36500d }
forget_after: 10m
sql: |
  SELECT who, ms, SUM(ms) OVER (PARTITION BY who ORDER BY `at`) AS so_far FROM visits WHERE id < 12
---
topic: over-windows
description: all records
time: { max_out_of_orderness: 2m, idle_timeout: 36500d }
sql: |
  SELECT total, LAG(total) OVER (ORDER BY window_time) AS previous
  FROM (
    SELECT window_time, SUM(amount) AS total
    FROM TABLE(TUMBLE(TABLE orders, DESCRIPTOR(`at`), INTERVAL '5' MINUTE))
    GROUP BY window_start, window_end, window_time)
---
topic: sorted
description: records in order
time: { max_out_of_orderness: 2m, idle_timeout: 36500d }
sql: |
  SELECT id FROM orders ORDER BY `at`
