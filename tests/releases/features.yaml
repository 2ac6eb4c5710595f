# A job of every kind. The times are in the past, and no source becomes idle, so that the results
# do not depend on the clock.
topic: aggregates
partitions: 2
from: { topic: events }
time: { field: at, idle_timeout: 36500d }
group_by: [shop]
window: { tumbling: 5m }
aggregate:
  n: count(*)
  total: sum(amount)
  mean: avg(amount)
  low: min(amount)
  high: max(amount)
  spread: stddev_pop(amount)
  users: count(distinct who)
  about_users: approx_count_distinct(who)
  median: percentile(amount, 0.5)
  about_median: approx_percentile(amount, 0.5)
  first: first_value(who)
  last: last_value(who)
  best: max_by(who, amount)
  amounts: array_agg(amount, 5)
  top: top_k(who, 2)
  large: count(*) filter (where amount > 50)
  share: large / n
late: { topic: aggregates-late }
dead_letter: { topic: aggregates-dead }
---
topic: minutes
from: { topic: events }
time: { field: at, idle_timeout: 36500d }
group_by: [shop]
window: { tumbling: 1m }
empty: zero
forget_after: 2m
aggregate: { n: count(*), total: sum(amount) }
---
topic: revised
from: { topic: events }
time: { field: at, idle_timeout: 36500d }
window: { tumbling: 2m }
allowed_lateness: 1h
key: group
aggregate: { n: count(*) }
---
topic: hopping
from: { topic: events }
time: { field: at, idle_timeout: 36500d }
window: { hopping: 4m, every: 2m }
aggregate: { total: sum(amount) }
having: total > 10
---
topic: cumulative
from: { topic: events }
time: { field: at, idle_timeout: 36500d }
window: { cumulative: 10m, every: 2m }
aggregate: { n: count(*) }
---
topic: calendar
from: { topic: events }
time: { field: at, idle_timeout: 36500d }
window: { tumbling: 1d, time_zone: Asia/Kolkata }
aggregate: { n: count(*) }
limits: { groups_per_partition: 100 }
---
topic: sessions
from: { topic: events }
time: { field: at, idle_timeout: 36500d }
group_by: [who]
window: { session: 3m }
aggregate: { n: count(*) }
---
topic: statement
time: { idle_timeout: 36500d }
sql: |
  SELECT shop, SUM(amount) AS total FROM events GROUP BY shop, TUMBLE(at, INTERVAL '5' MINUTE)
---
topic: filtered
from: { topic: events }
time: { field: at, idle_timeout: 36500d }
where: amount > 50
select: [who, amount]
key: [who]
---
topic: unpaid
from: { topic: events, as: e }
join:
  - { topic: payments, as: p, on: e.id = p.id, within: { after: 3m }, type: left }
time: { field: at, idle_timeout: 36500d }
select: { id: e.id, paid: p.at }
---
topic: paired
from: { topic: events, as: e }
join:
  - { topic: payments, as: p, on: e.id = p.id, within: same window }
time: { field: at, idle_timeout: 36500d }
window: { tumbling: 5m }
aggregate: { pairs: count(*) }
---
topic: countries
from: { topic: events, as: e }
join:
  - { table: customers, as: c, on: e.who = c.key, type: left }
time: { field: at, idle_timeout: 36500d }
group_by: [country: c.country]
window: { tumbling: 5m }
aggregate: { n: count(*) }
---
topic: matches
from: { topic: events }
time: { field: at, idle_timeout: 36500d }
pattern:
  by: [who]
  sequence:
    - a: amount < 50
    - b: amount > 50
  within: 10m
select: { who: a.who, small: a.amount, large: b.amount }
---
topic: in-avro
format: avro
from:
  topic: readings
  format: { csv: [at, kwh: number] }
time: { field: at, idle_timeout: 36500d }
window: { tumbling: 5m }
aggregate: { n: count(*), kwh: cast(sum(kwh) as bigint) }
---
topic: from-avro
from: { topic: in-avro, format: avro }
time: { idle_timeout: 36500d }
window: { tumbling: 10m }
aggregate: { kwh: sum(kwh) }
---
topic: paused
from: { topic: events }
time: { field: at, idle_timeout: 36500d }
window: { tumbling: 5m }
aggregate: { n: count(*) }
---
topic: alerts
from: { topic: minutes }
rules:
  - { alert: Busy, expr: n > 0, recover: n = 0, labels: { severity: page } }
  - { alert: LongBusy, expr: n > 0, for: 6m }
  - { alert: Unusual, anomaly: { of: total, direction: both, season: 1d } }
---
dashboard: shop
charts:
  - { topic: minutes, column: total }
