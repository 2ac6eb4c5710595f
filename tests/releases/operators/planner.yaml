# Window functions, joins, set operations, aggregates and change events that are new in level 32.
topic: lead
description: all records
time: { max_out_of_orderness: 2m, idle_timeout: 36500d }
sql: |
  SELECT id, LEAD(id, 2) OVER (PARTITION BY shop ORDER BY `at`) AS two_after FROM orders
---
topic: earlier-frames
description: all records
time: { max_out_of_orderness: 2m, idle_timeout: 36500d }
sql: |
  SELECT id, LAG(note) IGNORE NULLS OVER w AS last_note,
    MEDIAN(amount) OVER (w ROWS BETWEEN 3 PRECEDING AND 1 PRECEDING) AS usual
  FROM orders WINDOW w AS (PARTITION BY shop ORDER BY `at`)
---
topic: over-any-order
description: final rows
sql: |
  SELECT amount, SUM(COUNT(*)) OVER (ORDER BY amount) AS up_to FROM orders GROUP BY amount
---
topic: asof
description: all records
time: { max_out_of_orderness: 2m, idle_timeout: 36500d }
sql: |
  SELECT o.id, p.price FROM orders o ASOF LEFT JOIN prices p ON o.shop = p.shop AND o.at >= p.at
---
topic: grouping-sets
description: final rows
sql: |
  SELECT shop, who, SUM(amount) AS total FROM orders GROUP BY ROLLUP (shop, who)
---
topic: distinct-on
description: final rows
sql: |
  SELECT DISTINCT ON (who) who, id FROM orders ORDER BY who, amount DESC
---
topic: except-all
description: final rows
sql: |
  SELECT amount FROM orders EXCEPT ALL SELECT price FROM prices
---
topic: intersect-all
description: final rows
sql: |
  SELECT amount FROM orders INTERSECT ALL SELECT price FROM prices
---
topic: limit
description: final rows
sql: |
  SELECT id FROM orders LIMIT 7
---
topic: correlated
description: final rows
sql: |
  SELECT o.id, o.amount >= ALL (SELECT p.price FROM prices p WHERE p.shop = o.shop) AS is_highest
  FROM orders o
---
topic: constant-rows
description: all records
sql: |
  SELECT o.id, r.region
  FROM orders o JOIN (VALUES ('elm', 'north'), ('oak', 'south')) AS r (shop, region)
    ON o.shop = r.shop
---
topic: filled
description: all records
time: { max_out_of_orderness: 2m, idle_timeout: 36500d }
forget_after: 40m
sql: |
  SELECT shop, time_bucket_gapfill(INTERVAL '10' MINUTE, `at`) AS bucket, COUNT(*) AS n
  FROM orders GROUP BY shop, time_bucket_gapfill(INTERVAL '10' MINUTE, `at`)
---
topic: statistics
description: final rows
from: { topic: orders }
group_by: [shop]
aggregate:
  correlation: round(corr(amount, id), 6)
  slope: round(regr_slope(amount, id), 6)
  regular: mode(who)
  middle: percentile_disc(amount, 0.5)
  bits: bit_xor(amount)
  names: listagg(who, '+' ORDER BY amount DESC)
  amounts: array_agg(distinct amount)
---
# Each order replaces the one before it of its customer, also in that one's session.
topic: revised-sessions
description: final rows
time: { max_out_of_orderness: 1h, idle_timeout: 36500d }
sql: |
  WITH latest AS (
    SELECT who, amount, `at` FROM orders
    QUALIFY ROW_NUMBER() OVER (PARTITION BY who ORDER BY `at` DESC) = 1)
  SELECT COUNT(*) AS n, SUM(amount) AS total FROM latest
  GROUP BY SESSION(`at`, INTERVAL '10' MINUTE)
---
topic: large-values
description: final rows
from: { topic: accounts, changelog: debezium }
select: [bio, seats]
---
topic: equal-rows
description: final rows
from: { topic: keyless, changelog: debezium }
select: [x]
---
topic: documents
description: final rows
from: { topic: mongo, changelog: debezium }
select: [x, y]
---
topic: maxwell-total
description: final rows
from: { topic: maxwell, changelog: maxwell }
aggregate: { n: count(*), total: sum(x) }
---
topic: canal-truncated
description: final rows
from: { topic: canal, changelog: canal }
select: [x]
