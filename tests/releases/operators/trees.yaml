# Nested queries, unions, and the joins, windows and patterns that run in an operator tree.
topic: regular-inner
description: all records
from: { topic: orders, as: o }
join:
  - topic: payments
    as: p
    on: o.id = p.order_id
    within: unbounded
    type: inner
time: { field: at, max_out_of_orderness: 2m, idle_timeout: 36500d }
select: [o.id, o.amount, p.paid]
forget_after: 1h
---
topic: regular-full
description: final rows
from: { topic: orders, as: o }
join:
  - topic: payments
    as: p
    on: o.id = p.order_id
    within: unbounded
    type: full
select: [o.id, o.amount, p.paid]
---
topic: regular-updating
description: final rows
join: [{ topic: tickets, changelog: upsert }]
sql: |
  SELECT o.shop, o.total, t.cost
  FROM (SELECT shop, SUM(amount) AS total FROM orders GROUP BY shop) o
  LEFT JOIN tickets t ON o.shop = t.shop AND t.status = 'open'
---
topic: semi-join
description: all records
sql: |
  SELECT o.id FROM orders o WHERE o.id IN (SELECT order_id FROM payments)
---
topic: anti-join
description: final rows
sql: |
  SELECT o.id FROM orders o WHERE NOT EXISTS (SELECT 1 FROM payments p WHERE p.order_id = o.id)
---
topic: not-in
description: final rows
sql: |
  SELECT p.paid FROM payments p WHERE p.order_id NOT IN (SELECT id FROM orders)
---
topic: scalar-subquery
description: final rows
sql: |
  SELECT o.id FROM orders o WHERE o.amount > (SELECT SUM(amount) / 10 FROM orders)
---
topic: lateral
description: final rows
sql: |
  SELECT s.who, o.id FROM (SELECT DISTINCT who FROM orders) s,
  LATERAL (SELECT id FROM orders WHERE who = s.who ORDER BY amount DESC LIMIT 1) o
---
topic: except
description: final rows
sql: |
  SELECT id FROM orders EXCEPT SELECT order_id FROM payments
---
topic: intersect
description: final rows
sql: |
  SELECT id FROM orders INTERSECT SELECT order_id FROM payments
---
topic: union
description: all records
sql: |
  SELECT who FROM orders UNION SELECT who FROM returns
---
topic: union-all
description: all records
time: { max_out_of_orderness: 2m, idle_timeout: 36500d }
sql: |
  WITH movements AS (
    SELECT `at` AS t, amount FROM orders UNION ALL SELECT `at`, -paid FROM payments)
  SELECT COUNT(*) AS n, SUM(amount) AS net FROM movements GROUP BY TUMBLE(t, INTERVAL '10' MINUTE)
---
topic: several-topics
description: final rows
from: { topic: [orders, returns] }
group_by: [source: _topic, shop]
aggregate: { n: count(*), total: sum(amount) }
---
topic: topic-pattern
description: all records
from: { topic_pattern: orders|returns }
time: { field: at, max_out_of_orderness: 2m, idle_timeout: 36500d }
group_by: [shop]
window: { hopping: 20m, every: 10m }
aggregate: { n: count(*), total: sum(amount) }
---
topic: unnest
description: final rows
sql: |
  SELECT tag, COUNT(*) AS n, SUM(o.amount) AS total
  FROM orders o CROSS JOIN UNNEST(o.tags) AS t (tag) GROUP BY tag
---
topic: nested-tables
description: final rows
sql: |
  SELECT n, COUNT(*) AS customers, MAX(total) AS high
  FROM (SELECT who, COUNT(*) AS n, SUM(amount) AS total FROM orders GROUP BY who) GROUP BY n
---
topic: nested-windows
description: final rows
time: { max_out_of_orderness: 2m, idle_timeout: 36500d }
sql: |
  WITH fives AS (
    SELECT window_time AS t, shop, SUM(amount) AS total
    FROM TABLE(TUMBLE(TABLE orders, DESCRIPTOR(`at`), INTERVAL '5' MINUTE))
    GROUP BY window_start, window_end, window_time, shop)
  SELECT shop, COUNT(*) AS n, MAX(total) AS best, SUM(total) AS total
  FROM TABLE(TUMBLE(TABLE fives, DESCRIPTOR(t), INTERVAL '1' HOUR))
  GROUP BY window_start, window_end, shop
---
# WITH turns a chain into a tree.
topic: tree-sessions
description: all records
time: { max_out_of_orderness: 2m, idle_timeout: 36500d }
sql: |
  WITH o AS (SELECT * FROM orders)
  SELECT who, COUNT(*) AS n, SUM(amount) AS total FROM o
  GROUP BY who, SESSION(`at`, INTERVAL '330' SECOND)
---
topic: tree-cumulative
description: all records
time: { max_out_of_orderness: 2m, idle_timeout: 36500d }
sql: |
  WITH o AS (SELECT * FROM orders)
  SELECT COUNT(*) AS n, SUM(amount) AS total
  FROM TABLE(CUMULATE(TABLE o, DESCRIPTOR(`at`), INTERVAL '10' MINUTE, INTERVAL '30' MINUTE))
  GROUP BY window_start, window_end
---
topic: tree-interval-inner
description: all records
time: { max_out_of_orderness: 2m, idle_timeout: 36500d }
sql: |
  WITH o AS (SELECT * FROM orders)
  SELECT o.id, o.amount, p.paid FROM o JOIN payments p ON o.id = p.order_id
    AND p.`at` BETWEEN o.`at` - INTERVAL '5' MINUTE AND o.`at` + INTERVAL '10' MINUTE
---
topic: tree-interval-full
description: all records
time: { max_out_of_orderness: 2m, idle_timeout: 36500d }
sql: |
  WITH o AS (SELECT * FROM orders)
  SELECT o.id, o.amount, p.paid FROM o FULL JOIN payments p ON o.id = p.order_id
    AND p.`at` BETWEEN o.`at` - INTERVAL '5' MINUTE AND o.`at` + INTERVAL '10' MINUTE
---
topic: tree-window-join
description: final rows
time: { max_out_of_orderness: 2m, idle_timeout: 36500d }
sql: |
  SELECT o.window_start, o.shop, o.total, p.paid
  FROM (
    SELECT window_start, window_end, shop, SUM(amount) AS total
    FROM TABLE(TUMBLE(TABLE orders, DESCRIPTOR(`at`), INTERVAL '10' MINUTE))
    GROUP BY window_start, window_end, shop) o
  LEFT JOIN TABLE(TUMBLE(TABLE payments, DESCRIPTOR(`at`), INTERVAL '10' MINUTE)) p
    ON o.shop = p.shop AND o.window_start = p.window_start AND o.window_end = p.window_end
---
topic: tree-temporal
description: all records
time: { max_out_of_orderness: 2m, idle_timeout: 36500d }
sql: |
  WITH o AS (SELECT * FROM orders)
  SELECT o.id, c.country
  FROM o LEFT JOIN customers FOR SYSTEM_TIME AS OF o.`at` AS c ON o.who = c.key
---
topic: tree-temporal-view
description: all records
time: { idle_timeout: 36500d }
sql: |
  CREATE TABLE orders (id INT, shop STRING, `at` TIMESTAMP_LTZ(3),
    WATERMARK FOR `at` AS `at` - INTERVAL '2' MINUTE)
  WITH ('connector' = 'kafka', 'scan.watermark.emit.strategy' = 'on-event');
  CREATE TABLE returns (shop STRING, amount INT, `at` TIMESTAMP_LTZ(3),
    WATERMARK FOR `at` AS `at` - INTERVAL '2' MINUTE)
  WITH ('connector' = 'kafka', 'scan.watermark.emit.strategy' = 'on-event');
  CREATE VIEW last_return AS SELECT shop, amount, `at` FROM returns
  QUALIFY ROW_NUMBER() OVER (PARTITION BY shop ORDER BY `at` DESC) = 1;
  SELECT o.id, r.amount
  FROM orders o JOIN last_return FOR SYSTEM_TIME AS OF o.`at` AS r ON o.shop = r.shop;
---
topic: tree-current-lookup
description: all records
sql: |
  SELECT o.id, s.region
  FROM orders o LEFT JOIN shops FOR SYSTEM_TIME AS OF PROCTIME() AS s ON o.shop = s.key
---
topic: tree-pattern
description: all records
time: { max_out_of_orderness: 2m, idle_timeout: 36500d }
sql: |
  WITH o AS (SELECT * FROM orders)
  SELECT shop, low, rise, fall FROM o MATCH_RECOGNIZE (
    PARTITION BY shop ORDER BY `at`
    MEASURES A.id AS low, SUM(B.amount) AS rise, C.id AS fall
    AFTER MATCH SKIP TO NEXT ROW
    PATTERN (A B+ C)
    DEFINE A AS amount <= 20, B AS amount > 20, C AS amount <= 20)
