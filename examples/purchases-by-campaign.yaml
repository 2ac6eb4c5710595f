# Purchases of each hour, by the campaign that led to them and by country.
#
# A purchase counts for a campaign if its session came from there at most 30 minutes before. The
# country is looked up in a table. docs/jobs/joins.md has a timeline.
#
# To try it:
#
#   now=$(date +%s)
#   streamgauge topic create customers --config cleanup.policy=compact
#   streamgauge produce customers --key-separator = < examples/data/customers.txt
#   streamgauge topic create clicks
#   examples/recent.sh -w 3600 -n $now examples/data/clicks.jsonl | streamgauge produce clicks
#   streamgauge topic create purchases
#   examples/recent.sh -w 3600 -n $now examples/data/purchases.jsonl | streamgauge produce purchases
#   streamgauge apply -f examples/purchases-by-campaign.yaml
#   streamgauge consume purchases-by-campaign --from-beginning
topic: purchases-by-campaign
description: Purchases of each hour, by the campaign that led to them and by country.
from: { topic: clicks, as: c }
join:
  - { topic: purchases, as: p, on: c.session = p.session, within: { before: 0s, after: 30m } }
  - { table: customers, as: u, on: c.user = u.key, type: left }
time: { field: time, max_out_of_orderness: 5s, idle_timeout: 5s }
where: c.action = 'landing'
group_by: [campaign: c.campaign, country: u.country]
window: { tumbling: 1h }
aggregate:
  purchases: count(*)
  revenue: sum(p.amount)
