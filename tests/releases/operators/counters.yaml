# The window from minute 5 to 10 is open at the upgrade.
topic: requests
description: all records
from: { topic: metrics }
time: { field: time, max_out_of_orderness: 0s, idle_timeout: 36500d }
where: name = 'requests'
window: { tumbling: 5m }
aggregate:
  grown: increase(value, _key, start => start_time)
  per_second: round(rate(value, _key), 6)
---
# Of the rare series, the job has only the last reading of a closed window.
topic: scraped
description: all records
from: { topic: samples }
time: { field: time, max_out_of_orderness: 0s, idle_timeout: 36500d }
group_by: [name]
window: { tumbling: 5m }
aggregate:
  grown: increase(value, _key)
---
topic: scraped-total
description: final rows
from: { topic: samples }
group_by: [name]
aggregate:
  grown: increase(value, _key)
---
topic: scraped-frames
description: all records
time: { max_out_of_orderness: 0s, idle_timeout: 36500d }
sql: |
  SELECT `value`,
    increase(`value`) OVER (PARTITION BY _key ORDER BY `time` ROWS 3 PRECEDING) AS grown
  FROM samples WHERE attributes['le'] = '1'
---
topic: classic
description: all records
from: { topic: samples }
time: { field: time, max_out_of_orderness: 0s, idle_timeout: 36500d }
where: name = 'seconds_bucket'
window: { hopping: 10m, every: 5m }
aggregate:
  seconds: histogram_increase(*)
---
topic: latency
description: all records
from: { topic: metrics }
time: { field: time, max_out_of_orderness: 0s, idle_timeout: 36500d }
where: name <> 'requests'
group_by: [name]
window: { tumbling: 5m }
aggregate:
  seconds: histogram_increase(*)
---
topic: latency-hours
description: final rows
from: { topic: latency }
time: { idle_timeout: 36500d }
group_by: [name]
window: { tumbling: 1h }
aggregate:
  n: histogram_count(histogram_merge(seconds))
  median: round(histogram_quantile(0.5, histogram_merge(seconds)), 6)
