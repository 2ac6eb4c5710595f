# Each job has several stages, and keyed state in runs.
topic: joined-totals
description: final rows
parallelism: 3
partitions: 2
sql: |
  SELECT o.who, COUNT(*) AS n, SUM(p.paid) AS paid
  FROM orders o JOIN payments p ON o.id = p.order_id GROUP BY o.who
---
topic: joined-windows
description: all records
parallelism: 2
time: { max_out_of_orderness: 2m, idle_timeout: 36500d }
sql: |
  SELECT o.shop, COUNT(*) AS n, SUM(p.paid) AS paid
  FROM orders o JOIN payments p ON o.id = p.order_id
    AND p.`at` BETWEEN o.`at` - INTERVAL '5' MINUTE AND o.`at` + INTERVAL '10' MINUTE
  GROUP BY o.shop, TUMBLE(o.`at`, INTERVAL '1' HOUR)
---
topic: top-of-all
description: final rows
parallelism: 2
sql: |
  SELECT who, SUM(amount) AS total FROM orders GROUP BY who ORDER BY total DESC LIMIT 2
---
topic: over-two-keys
description: all records
parallelism: 2
time: { max_out_of_orderness: 2m, idle_timeout: 36500d }
sql: |
  SELECT id, SUM(amount) OVER (PARTITION BY shop ORDER BY `at`) AS so_far,
    LAG(id) OVER (PARTITION BY who ORDER BY `at`) AS previous
  FROM orders
---
topic: over-arrival
description: all records
parallelism: 2
sql: |
  SELECT id, LAG(id) OVER (PARTITION BY who ORDER BY PROCTIME()) AS previous
  FROM (SELECT id, who FROM visits
        QUALIFY ROW_NUMBER() OVER (PARTITION BY id ORDER BY PROCTIME()) = 1)
---
topic: upserts
description: final rows
parallelism: 2
from: { topic: tickets, changelog: upsert }
group_by: [status]
aggregate: { n: count(*), high: max(cost) }
---
topic: debezium
description: final rows
parallelism: 2
from: { topic: accounts, changelog: debezium }
group_by: [plan]
aggregate: { n: count(*), seats: sum(seats) }
---
# The padding gives runs of many blocks and several chunks, which still make a small archive.
topic: large-runs
description: final rows
parallelism: 2
sql: |
  SELECT n, COUNT(*) AS copies, SUM(CHAR_LENGTH(padding)) AS bytes FROM (
    SELECT o.who, t.copy, COUNT(*) AS n, MAX(REPEAT(o.shop, 3000)) AS padding
    FROM orders o CROSS JOIN UNNEST(ARRAY[1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16,
      17, 18, 19, 20]) AS t (copy)
    GROUP BY o.who, t.copy)
  GROUP BY n
