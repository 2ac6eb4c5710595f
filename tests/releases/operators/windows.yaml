# Windows over one topic, which combine pre-aggregates.
topic: tumbling
description: all records
partitions: 2
from: { topic: orders }
time: { field: at, max_out_of_orderness: 2m, idle_timeout: 36500d }
group_by: [shop]
window: { tumbling: 10m }
aggregate: { n: count(*), total: sum(amount) }
---
topic: all-aggregates
description: all records
from: { topic: orders }
time: { field: at, max_out_of_orderness: 2m, idle_timeout: 36500d }
group_by: [shop]
window: { tumbling: 1h }
aggregate:
  n: count(*)
  total: sum(amount)
  halves: sum(cast(amount as double) / 2)
  mean: avg(amount)
  low: min(amount)
  high: max(who)
  var: var_pop(amount)
  deviation: stddev_samp(amount)
  users: count(distinct who)
  about_users: approx_count_distinct(who)
  median: median(amount)
  about_median: approx_percentile(amount, 0.5)
  first: first_value(id)
  last: last_value(id)
  cheapest: min_by(id, amount)
  dearest: max_by(id, amount)
  first_ids: array_agg(id, 3)
  top: top_k(who, 2)
  about_top: approx_top_k(who, 2)
  counted: count_if(amount > 25)
  pairs: count(distinct who, amount)
  distinct_sum: sum(distinct amount)
  distinct_mean: avg(distinct amount)
  grown: increase(amount)
  per_second: rate(amount)
  ids: array_agg(id)
  names: listagg(who, '+')
  as_array: json_arrayagg(amount)
  as_object: json_objectagg(who VALUE amount)
  counts: collect(who)
  largest: max_by(id, amount, 2)
  smallest: min_by(id, amount, 2)
---
topic: hopping
description: all records
from: { topic: orders }
time: { field: at, max_out_of_orderness: 2m, idle_timeout: 36500d }
window: { hopping: 15m, every: 5m, offset: 1m }
aggregate: { n: count(*), total: sum(amount) }
---
topic: cumulative
description: all records
from: { topic: orders }
time: { field: at, max_out_of_orderness: 2m, idle_timeout: 36500d }
window: { cumulative: 30m, every: 10m }
aggregate: { n: count(*), total: sum(amount) }
---
topic: calendar
description: all records
from: { topic: orders }
time: { field: at, max_out_of_orderness: 2m, idle_timeout: 36500d }
window: { tumbling: 1d, time_zone: Asia/Kolkata }
aggregate: { n: count(*), total: sum(amount) }
---
topic: sessions
description: all records
from: { topic: orders }
time: { field: at, max_out_of_orderness: 2m, idle_timeout: 36500d }
group_by: [who]
window: { session: 330s }
aggregate: { n: count(*), total: sum(amount) }
---
topic: split-sessions
description: all records
from: { topic: orders }
time: { field: at, max_out_of_orderness: 2m, idle_timeout: 36500d }
group_by: [shop]
window: { session: 330s, max: 10m }
aggregate: { n: count(*), total: sum(amount) }
---
topic: with-empty
description: all records
from: { topic: orders }
time: { field: at, max_out_of_orderness: 2m, idle_timeout: 36500d }
group_by: [who]
window: { tumbling: 5m }
empty: zero
forget_after: 15m
aggregate: { n: count(*), total: sum(amount) }
---
topic: early
description: final rows
from: { topic: orders }
time: { field: at, max_out_of_orderness: 2m, idle_timeout: 36500d }
group_by: [shop]
window: { tumbling: 1h }
emit: on_change
aggregate: { n: count(*), total: sum(amount) }
---
topic: unnested
description: all records
from: { topic: orders, unnest: tags }
time: { field: at, max_out_of_orderness: 2m, idle_timeout: 36500d }
group_by: [tag: tags]
window: { tumbling: 1h }
aggregate: { n: count(*), total: sum(amount) }
---
topic: two-partitions
description: all records
from: { topic: payments }
time: { field: at, max_out_of_orderness: 2m, idle_timeout: 36500d }
window: { tumbling: 10m }
aggregate: { n: count(*), total: sum(paid) }
