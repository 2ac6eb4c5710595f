# By default, these jobs drop late records. OVER and the pattern wait 5 s for them.
topic: distinct-windows
description: all records
from: { topic: orders }
time: { field: at, idle_timeout: 36500d }
distinct: { by: [id], within: 30m }
window: { tumbling: 10m }
aggregate: { total: sum(x) }
---
topic: sessions
description: all records
from: { topic: orders }
time: { field: at, idle_timeout: 36500d }
group_by: [shop]
window: { session: 8m }
aggregate: { total: sum(x) }
---
topic: over-windows
description: all records
time: { field: at, idle_timeout: 36500d }
sql: |
  SELECT window_time, total, LAG(total) OVER (ORDER BY window_time) AS previous
  FROM (
    SELECT window_time, SUM(x) AS total
    FROM TABLE(TUMBLE(TABLE orders, DESCRIPTOR(`at`), INTERVAL '10' MINUTE))
    GROUP BY window_start, window_end, window_time)
---
topic: over
description: all records
time: { field: at, idle_timeout: 36500d }
sql: |
  SELECT id, SUM(x) OVER (PARTITION BY shop ORDER BY `at`) AS so_far FROM orders
---
topic: pattern
description: all records
from: { topic: orders }
time: { field: at, idle_timeout: 36500d }
pattern: { by: [shop], sequence: [a: x > 0, b: x > 0], within: 20m, after_match: to next }
select: { earlier: a.id, later: b.id }
