# Joins that run as chains, and patterns.
topic: interval-inner
description: all records
from: { topic: orders, as: o }
join:
  - topic: payments
    as: p
    on: o.id = p.order_id
    within: { before: 5m, after: 10m }
    type: inner
time: { field: at, max_out_of_orderness: 2m, idle_timeout: 36500d }
select: [o.id, o.amount, p.paid]
---
topic: interval-full
description: all records
from: { topic: orders, as: o }
join:
  - topic: payments
    as: p
    on: o.id = p.order_id
    within: { before: 5m, after: 10m }
    type: full
time: { field: at, max_out_of_orderness: 2m, idle_timeout: 36500d }
select: [o.id, o.amount, p.paid]
---
topic: interval-right-windows
description: all records
from: { topic: orders, as: o }
join:
  - topic: payments
    as: p
    on: o.id = p.order_id
    within: { before: 5m, after: 10m }
    type: right
time: { field: at, max_out_of_orderness: 2m, idle_timeout: 36500d }
window: { tumbling: 10m }
aggregate: { n: count(*), amount: sum(o.amount), paid: sum(p.paid) }
---
# The next three jobs run in each partition, because the key of their results is a join key.
topic: partitioned-left
description: all records
partitions: 3
from: { topic: orders, as: o }
join:
  - topic: payments
    as: p
    on: o.id = p.order_id
    within: { before: 5m, after: 10m }
    type: left
time: { field: at, max_out_of_orderness: 2m, idle_timeout: 36500d }
select: [o.id, o.amount, p.paid]
key: [id]
---
topic: partitioned-windows
description: all records
partitions: 2
from: { topic: orders, as: o }
join:
  - topic: payments
    as: p
    on: o.shop = p.shop and o.id = p.order_id
    within: { before: 5m, after: 10m }
    type: inner
time: { field: at, max_out_of_orderness: 2m, idle_timeout: 36500d }
group_by: [o.shop]
window: { tumbling: 10m }
aggregate: { n: count(*), paid: sum(p.paid) }
---
topic: partitioned-window-join
description: all records
partitions: 2
from: { topic: orders, as: o }
join:
  - topic: payments
    as: p
    on: o.shop = p.shop
    within: same window
    type: inner
time: { field: at, max_out_of_orderness: 2m, idle_timeout: 36500d }
group_by: [o.shop]
window: { tumbling: 10m }
aggregate: { pairs: count(*), paid: sum(p.paid) }
---
topic: window-join-full
description: all records
from: { topic: orders, as: o }
join:
  - topic: payments
    as: p
    on: o.id = p.order_id
    within: same window
    type: full
time: { field: at, max_out_of_orderness: 2m, idle_timeout: 36500d }
window: { tumbling: 10m }
select: [o.id, o.amount, p.paid]
---
topic: lookup
description: all records
from: { topic: orders, as: o }
join: [{ table: customers, as: c, on: o.who = c.key, type: left }]
time: { field: at, max_out_of_orderness: 2m, idle_timeout: 36500d }
select: [o.id, c.country]
---
topic: lookup-by-field
description: all records
from: { topic: orders, as: o }
join: [{ table: customers, as: c, on: o.shop = c.home }]
time: { field: at, max_out_of_orderness: 2m, idle_timeout: 36500d }
select: [o.id, c.country]
---
# One internal partition writes to both partitions of the results.
topic: two-joins
description: all records
partitions: 2
from: { topic: orders, as: o }
join:
  - { table: customers, as: c, on: o.who = c.key, type: left }
  - { topic: payments, as: p, on: o.id = p.order_id, within: { before: 5m, after: 10m } }
time: { field: at, max_out_of_orderness: 2m, idle_timeout: 36500d }
group_by: [c.country]
window: { session: 20m }
aggregate: { n: count(*), paid: sum(p.paid) }
---
topic: pattern
description: all records
partitions: 2
from: { topic: orders }
time: { field: at, max_out_of_orderness: 2m, idle_timeout: 36500d }
pattern:
  by: [who]
  sequence:
    - a: amount < 25
    - b+: amount > 25
  within: 12m
select: { who: a.who, small: a.id, large: sum(b.amount), last: b.id, n: count(b) }
---
topic: pattern-absence
description: all records
from: { topic: orders }
time: { field: at, max_out_of_orderness: 2m, idle_timeout: 36500d }
pattern:
  by: [who]
  sequence:
    - a: amount >= 40
    - not b: amount < 20
  within: 10m
  after_match: to next
select: { id: a.id }
---
topic: pattern-strict
description: all records
time: { max_out_of_orderness: 2m, idle_timeout: 36500d }
sql: |
  SELECT shop, low, rise, fall FROM orders MATCH_RECOGNIZE (
    PARTITION BY shop ORDER BY `at`
    MEASURES A.id AS low, SUM(B.amount) AS rise, C.id AS fall
    AFTER MATCH SKIP TO NEXT ROW
    PATTERN (A B+ C)
    DEFINE A AS amount <= 20, B AS amount > 20, C AS amount <= 20)
