# Alert rules on windows, on sessions, on revised results and on a table.
topic: shop-fives
description: all records
from: { topic: orders }
time: { field: at, max_out_of_orderness: 2m, idle_timeout: 36500d }
group_by: [shop]
window: { tumbling: 5m }
aggregate: { n: count(*), total: sum(amount) }
---
topic: window-alerts
description: all records
from: { topic: shop-fives }
forget_after: 50m
rules:
  - { alert: Busy, expr: total > 42, recover: total < 10 }
  - { alert: Steady, expr: n > 0, for: 15m }
  - { alert: Small, expr: total = 45, keep_firing_for: 15m }
---
topic: stock-levels
description: final rows
from: { topic: stock, changelog: upsert }
group_by: [item]
aggregate: { level: sum(n) }
---
topic: session-alerts
description: alert transitions
from: { topic: sessions }
rules: [{ alert: Spender, expr: total > 35, no_data: keep }]
---
topic: revised-alerts
description: alert transitions
from: { topic: revised }
rules: [{ alert: High, expr: total >= 50, no_data: keep }]
---
# This job is the last of its file: the test appends a rule to it.
topic: table-alerts
description: alert transitions
from: { topic: stock-levels }
rules:
  - { alert: Low, expr: level < 3 }
  - { alert: LongLow, expr: level < 5, for: 36500d }
