# Visits: which pages somebody viewed in one go, and what went into the basket.
#
# Views look like this. `added` is the price of an article that was put into the basket:
#
#   {"page":"/shoes","visitor":"v17","seconds":12.5,"added":59.90,"bot":false,"viewed_at":1767268803250}
#
# A visit ends after half a minute without a view, so that you see results soon. Half an hour is
# usual. If a late view joins two visits, their results are taken back, and one for the whole visit
# takes their place.
#
# To try it:
#
#   streamgauge topic create views --partitions 2
#   streamgauge apply -f examples/visitor-sessions.yaml
#   examples/recent.sh examples/data/views.jsonl | streamgauge produce views
#   streamgauge consume visitor-sessions --from-beginning
topic: visitor-sessions
description: Visits with their pages and their basket.
from: { topic: views, format: json }
time: { field: viewed_at, unit: ms, max_out_of_orderness: 2s, idle_timeout: 5s }
where: bot IS NOT TRUE
group_by: [visitor]
window: { session: 30s, max: 12h }
aggregate:
  pages: count(*)
  entered_at: first_value(page)
  left_at: last_value(page)
  articles: count(added)
  basket: sum(added)
having: pages > 1
