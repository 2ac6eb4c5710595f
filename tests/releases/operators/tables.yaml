# Aggregations without a window, and changelog sources.
topic: table
description: final rows
partitions: 2
from: { topic: orders }
group_by: [who]
aggregate: { n: count(*), total: sum(amount) }
---
topic: table-aggregates
description: final rows
from: { topic: orders }
where: id < 99
group_by: [shop]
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
topic: table-having
description: final rows
from: { topic: orders }
group_by: [who]
aggregate: { n: count(*), total: sum(amount) }
having: n = 2 or n = 3 or n = 6
emit: { every: 100ms }
---
topic: table-ttl
description: final rows
from: { topic: visits }
time: { field: at, idle_timeout: 36500d }
group_by: [who]
aggregate: { n: count(*), ms: sum(ms) }
forget_after: 10m
---
topic: table-of-table
description: final rows
from: { topic: table }
group_by: [orders: n]
aggregate: { customers: count(*), sum: sum(total) }
---
topic: upserts
description: final rows
from: { topic: tickets, changelog: upsert }
group_by: [status]
aggregate:
  n: count(*)
  total: sum(cost)
  mean: avg(cost)
  low: min(cost)
  high: max(cost)
  var: var_pop(cost)
  shops: count(distinct shop)
  median: median(cost)
  distinct_sum: sum(distinct cost)
  first: first_value(cost)
  dearest: max_by(shop, cost)
  costs: listagg(cast(cost as string))
  counts: collect(shop)
---
topic: upserts-filtered
description: final rows
from: { topic: tickets, changelog: upsert }
where: status = 'open'
select: [shop, cost]
---
topic: upserts-ttl
description: final rows
from: { topic: tickets, changelog: upsert }
time: { field: at, idle_timeout: 36500d }
group_by: [shop]
aggregate: { n: count(*), total: sum(cost) }
forget_after: 1h
---
topic: debezium
description: final rows
from: { topic: accounts, changelog: debezium }
group_by: [plan]
aggregate: { n: count(*), seats: sum(seats) }
---
topic: debezium-keyless
description: final rows
from: { topic: ledger, changelog: debezium }
group_by: [book]
aggregate: { n: count(*), total: sum(x), low: min(x) }
---
topic: debezium-script
description: final rows
sql: |
  CREATE TABLE accounts (id INT, `plan` STRING, seats INT, PRIMARY KEY (id) NOT ENFORCED)
  WITH ('connector' = 'kafka', 'format' = 'debezium-json');
  SELECT `plan`, SUM(seats) AS seats, MIN(seats) AS fewest FROM accounts GROUP BY `plan`;
---
# Several rows have one primary key. When the latest is deleted, the one before it returns.
topic: declared-key
description: final rows
sql: |
  CREATE TABLE tickets (id STRING, shop STRING, cost INT, PRIMARY KEY (id) NOT ENFORCED)
  WITH ('connector' = 'upsert-kafka', 'key.format' = 'raw', 'value.format' = 'json',
        'value.fields-include' = 'EXCEPT_KEY');
  CREATE TABLE target (shop STRING, cost INT, PRIMARY KEY (shop) NOT ENFORCED)
  WITH ('connector' = 'upsert-kafka', 'topic' = 'declared-key',
        'key.format' = 'json', 'value.format' = 'json');
  INSERT INTO target SELECT shop, cost FROM tickets WHERE cost IN (7, 20, 30, 40, 25, 99);
