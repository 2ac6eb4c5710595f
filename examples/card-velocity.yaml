# Cards with five payments within two minutes.
#
# Unlike a window, the two minutes begin with any payment, and the match comes with the fifth one.
# docs/jobs/patterns.md has a timeline.
#
# To try it:
#
#   streamgauge topic create card-events
#   examples/recent.sh examples/data/card-events.jsonl | streamgauge produce card-events
#   streamgauge apply -f examples/card-velocity.yaml
#   streamgauge consume card-velocity --from-beginning
topic: card-velocity
description: Cards with five payments within two minutes.
from: { topic: card-events }
time: { field: time, max_out_of_orderness: 5s, idle_timeout: 5s }
pattern:
  by: [card]
  sequence:
    - p{5}: kind = 'payment'
  within: 2m
select: { card: card, amount: sum(p.amount), since: match_start }
---
# Each match is an event, which is notified once.
topic: card-velocity-alerts
from: { topic: card-velocity }
rules:
  - alert: FastPayments
    expr: "true"
    labels: { severity: ticket }
    annotations:
      summary: "Card {{ $values.card }} paid {{ $values.amount }} in five quick payments"
