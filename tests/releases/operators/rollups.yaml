# Jobs over results that are revised before and after the upgrade.
# A phase revises a window at most once, so the numbers of the revisions are certain.
topic: revised
description: all records
from: { topic: readings }
time: { field: at, idle_timeout: 36500d }
group_by: [sensor]
window: { tumbling: 10m }
allowed_lateness: 30m
aggregate: { total: sum(x) }
late: { topic: revised-late }
---
topic: revised-having
description: final rows
from: { topic: readings }
time: { field: at, idle_timeout: 36500d }
group_by: [sensor]
window: { tumbling: 10m }
allowed_lateness: 30m
aggregate: { total: sum(x) }
having: total >= 10
---
topic: revised-sessions
description: final rows
from: { topic: readings }
time: { field: at, idle_timeout: 36500d }
group_by: [sensor]
window: { session: 7m }
allowed_lateness: 20m
aggregate: { total: sum(x) }
---
topic: rollup
description: final rows
partitions: 2
from: { topic: revised }
time: { idle_timeout: 36500d }
group_by: [sensor]
window: { tumbling: 1h }
aggregate: { n: count(*), sum: sum(total), high: max(total), totals: array_agg(total) }
---
topic: rollup-hopping
description: final rows
from: { topic: revised }
time: { idle_timeout: 36500d }
window: { hopping: 20m, every: 10m }
aggregate: { n: count(*), sum: sum(total) }
---
topic: rollup-sessions
description: final rows
from: { topic: revised }
time: { idle_timeout: 36500d }
where: total >= 10
group_by: [sensor]
window: { session: 15m }
aggregate: { n: count(*), sum: sum(total) }
---
topic: results-filtered
description: final rows
from: { topic: revised }
where: total >= 10
select: [sensor, total]
---
topic: rollup-of-filter
description: final rows
from: { topic: results-filtered }
time: { idle_timeout: 36500d }
window: { tumbling: 1h }
aggregate: { n: count(*), sum: sum(total) }
---
topic: results-table
description: final rows
from: { topic: revised }
time: { idle_timeout: 36500d }
group_by: [sensor]
aggregate: { n: count(*), sum: sum(total), low: min(total) }
---
topic: results-top
description: final rows
from: { topic: revised }
time: { idle_timeout: 36500d }
select: [sensor, total]
top: { n: 4, by: total }
---
topic: results-joined
description: final rows
time: { idle_timeout: 36500d }
sql: |
  SELECT a.total AS earlier, b.total AS later, a.sensor
  FROM revised a JOIN revised b ON a.sensor = b.sensor
    AND b.window_end BETWEEN a.window_end + INTERVAL '1' MINUTE
      AND a.window_end + INTERVAL '10' MINUTE
---
topic: revised-nested
description: final rows
time: { idle_timeout: 36500d }
allowed_lateness: 30m
sql: |
  WITH tens AS (
    SELECT window_time AS t, sensor, SUM(x) AS total
    FROM TABLE(TUMBLE(TABLE readings, DESCRIPTOR(`at`), INTERVAL '10' MINUTE))
    GROUP BY window_start, window_end, window_time, sensor)
  SELECT sensor, MAX(total) AS high, SUM(total) AS total
  FROM TABLE(TUMBLE(TABLE tens, DESCRIPTOR(t), INTERVAL '1' HOUR))
  GROUP BY window_start, window_end, sensor
