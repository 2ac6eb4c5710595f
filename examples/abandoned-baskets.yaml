# Articles that were put into a basket, and not bought within 30 minutes.
#
# The left join passes on a click alone once its interval is over, and `where` keeps only these.
# docs/jobs/joins.md has a timeline.
#
# To try it:
#
#   now=$(date +%s)
#   streamgauge topic create clicks
#   examples/recent.sh -w 3600 -n $now examples/data/clicks.jsonl | streamgauge produce clicks
#   streamgauge topic create purchases
#   examples/recent.sh -w 3600 -n $now examples/data/purchases.jsonl | streamgauge produce purchases
#   streamgauge apply -f examples/abandoned-baskets.yaml
#   streamgauge consume abandoned-baskets --from-beginning
topic: abandoned-baskets
description: Articles that were put into a basket, and not bought within 30 minutes.
from: { topic: clicks, as: c }
join:
  - { topic: purchases, as: p, on: c.session = p.session, within: { after: 30m }, type: left }
time: { field: time, max_out_of_orderness: 5s, idle_timeout: 5s }
where: c.action = 'basket' and p.session is null
select: { user: c.user, article: c.article, since: c.time }
key: [user]
