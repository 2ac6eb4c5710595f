topic: health
from: { topic: requests }
time: { field: at }
group_by: [service]
window: { tumbling: 1m }
aggregate:
  requests: sum(n)
  request_rate: sum(n) / 50
  up: min(up)
  down: max(down)
  median_ms: median(ms)
---
topic: so-far
from: { topic: requests }
time: { field: at }
window: { cumulative: 1h, every: 1m }
aggregate: { requests: sum(n) }
---
topic: worst
from: { topic: requests }
aggregate: { up: min(up), slowest_ms: max(ms) }
---
topic: worst-alerts
from: { topic: worst }
blind_alert: false
rules:
  - { alert: Aside, expr: up < 1, labels: { severity: info } }
  - { alert: Bare, expr: up < 1 }
  - { alert: Slow, expr: slowest_ms > 1500, labels: { severity: ticket } }
  - { alert: Unavailable, expr: up < 0.9999, labels: { severity: page } }
---
dashboard: health
variables: [service]
range: { from: 2026-01-01T12:00:00Z, to: 2026-01-01T12:10:00Z }
charts:
  - { topic: health, type: figure, title: Up, column: up, unit: ratio }
  - { topic: health, type: figure, title: Down, column: down, unit: ratio }
  - { topic: health, type: table, title: Rates, column: request_rate, reduce: last }
  - { topic: health, title: Requests, column: requests, stack: true }
  - { topic: health, title: Availability, column: up, unit: ratio, zero: false }
  - { topic: health, title: Latency, column: median_ms, largest: 2 }
  - { topic: health, type: bars, title: Totals, column: requests }
