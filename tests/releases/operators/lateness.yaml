# Jobs that keep their closed windows for late records.
topic: explicit
description: all records
from: { topic: readings }
time: { field: at, idle_timeout: 36500d }
group_by: [sensor]
window: { tumbling: 10m }
allowed_lateness: auto
aggregate: { total: sum(x), mean: avg(x), low: min(x), different: count(distinct x) }
---
topic: by-default
description: all records
from: { topic: readings }
time: { field: at, idle_timeout: 36500d }
group_by: [sensor]
window: { tumbling: 10m }
aggregate: { total: sum(x) }
---
topic: hopping
description: final rows
from: { topic: readings }
time: { field: at, idle_timeout: 36500d }
window: { hopping: 30m, every: 10m }
allowed_lateness: auto
aggregate: { total: sum(x) }
---
topic: cumulative
description: final rows
from: { topic: readings }
time: { field: at, idle_timeout: 36500d }
window: { cumulative: 1h, every: 20m }
allowed_lateness: auto
aggregate: { total: sum(x) }
---
topic: counters
description: final rows
from: { topic: readings }
time: { field: at, idle_timeout: 36500d }
group_by: [sensor]
window: { tumbling: 10m }
allowed_lateness: auto
aggregate: { grown: increase(meter) }
---
topic: rollup
description: final rows
from: { topic: explicit }
time: { idle_timeout: 36500d }
window: { tumbling: 1h }
aggregate: { n: count(*), sum: sum(total) }
---
topic: nested
description: final rows
parallelism: 2
time: { field: at, idle_timeout: 36500d }
allowed_lateness: auto
sql: |
  SELECT MAX(total) AS high, SUM(total) AS total
  FROM (
    SELECT sensor, window_start, window_end, window_time, SUM(x) AS total
    FROM TABLE(TUMBLE(TABLE readings, DESCRIPTOR(`at`), INTERVAL '10' MINUTE))
    GROUP BY sensor, window_start, window_end, window_time
  )
  GROUP BY TUMBLE(window_time, INTERVAL '1' HOUR)
---
topic: top
description: final rows
time: { field: at, idle_timeout: 36500d }
allowed_lateness: auto
sql: |
  SELECT sensor, window_start, window_end, SUM(x) AS total
  FROM TABLE(TUMBLE(TABLE readings, DESCRIPTOR(`at`), INTERVAL '1' HOUR))
  GROUP BY sensor, window_start, window_end
  QUALIFY ROW_NUMBER() OVER (PARTITION BY window_start, window_end ORDER BY SUM(x) DESC) = 1
