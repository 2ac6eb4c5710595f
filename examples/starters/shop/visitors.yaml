# Visitors and the pages that they view. A view looks like this:
#
#   {"time":"2026-01-01T12:00:03Z","visitor":"v17","page":"/shoes"}
topic: shop-visitors
description: Views and visitors per minute.
from: { topic: views }
time: { field: time }
window: { tumbling: 1m }
aggregate:
  views: count(*)
  visitors: approx_count_distinct(visitor)
---
topic: shop-pages
description: Views per page and minute.
from: { topic: views }
time: { field: time }
group_by: [page]
window: { tumbling: 1m }
aggregate:
  views: count(*)
---
topic: shop-activity
description: The minutes with views in the last half hour, and those since the last view.
from: { topic: shop-visitors }
time: record
window: { hopping: 30m, every: 1m }
aggregate:
  active_minutes: count(*)
  silent_minutes: floor((epoch(window_end) - max(epoch(_timestamp))) / 60)
---
topic: shop-activity-alerts
from: { topic: shop-activity }
rules:
  # The shop or its sender has stopped. Only a shop that had views in every minute pages, so a quiet
  # night does not.
  - alert: ShopSilent
    expr: silent_minutes >= 5 and active_minutes >= 25
    recover: silent_minutes < 5
    no_data: keep
    labels: { severity: page }
    annotations:
      summary: The shop has stopped sending page views
  - alert: ShopSilent
    expr: active_minutes = 0
    for: 12h
    labels: { severity: ticket }
    annotations:
      summary: The shop has sent no page view for half a day
