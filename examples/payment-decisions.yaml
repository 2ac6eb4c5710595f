# A decision for each payment within milliseconds, and each card's activity of the last ten minutes.
#
# Payments look like this:
#
#   {"id":1,"card":4571000000000104,"ip":"192.0.2.7","amount":12.5,"time":"2026-01-01T12:00:03Z"}
#
# The table `networks` has a subnet as each key, and `issuers` a range of card numbers in each row.
# Neither may overlap: a payment gets a decision for each row that it finds.
#
# To try it:
#
#   echo '198.51.100.0/24={"kind":"proxy"}' | streamgauge produce networks --key-separator =
#   streamgauge produce issuers --key-separator = < examples/data/issuers.txt
#   examples/recent.sh examples/data/checkouts.jsonl | streamgauge produce checkouts
#   streamgauge apply -f examples/payment-decisions.yaml
#   streamgauge consume payment-decisions --from-beginning
#   curl 'localhost:9644/api/topics/card-activity/results?card=4571000000000104'
topic: payment-decisions
description: Whether to accept each payment, by its network and its card's issuer.
from: { topic: checkouts, as: p }
join:
  - { table: networks, as: n, type: left, on: "ip_in_subnet(p.ip, n.key)" }
  - { table: issuers, as: i, type: left, on: p.card BETWEEN i.first AND i.last }
time: { field: time }
select:
  id: p.id
  issuer: i.key
  decision: if(n.kind = 'proxy' OR p.amount > i.amount_max, 'review', 'accept')
---
# A payment counts at once, and until it is ten minutes old. A card without payments has no row.
topic: card-activity
description: The payments of each card in the last ten minutes.
from: { topic: checkouts }
where: time > now() - INTERVAL '10' MINUTE
group_by: [card]
aggregate: { payments: count(*), amount: sum(amount) }
