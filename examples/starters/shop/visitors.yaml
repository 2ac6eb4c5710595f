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
