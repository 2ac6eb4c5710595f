# How often people view each page, and how long they stay, every ten seconds.
#
# Views look like this. `viewed_at` is in milliseconds since the epoch:
#
#   {"page":"/shoes","visitor":"v17","seconds":12.5,"bot":false,"viewed_at":1767268803250}
#
# To try it:
#
#   streamgauge topic create views --partitions 2
#   streamgauge apply -f examples/page-views.yaml
#   examples/recent.sh examples/data/views.jsonl | streamgauge produce views
#   streamgauge consume page-views --from-beginning
topic: page-views
description: Views by people, and how long they stayed, per page and ten seconds.
from: { topic: views, format: json }
time: { field: viewed_at, unit: ms, max_out_of_orderness: 2s, idle_timeout: 5s }
where: bot IS NOT TRUE
group_by: [page]
window: { tumbling: 10s }
aggregate:
  views: count(*)
  mean_seconds: avg(seconds)
  longest_seconds: max(seconds)
