# Cards that were tried with a small amount, and then used abroad for large ones.
#
# The match is written ten minutes after the small payment, unless the owner has confirmed. That
# needs no further record. docs/jobs/patterns.md has a timeline.
#
# To try it:
#
#   streamgauge topic create card-events
#   examples/recent.sh examples/data/card-events.jsonl | streamgauge produce card-events
#   streamgauge apply -f examples/card-tested.yaml
#   streamgauge consume card-tested --from-beginning
topic: card-tested
description: Cards that were tried with a small amount, and then used abroad for large ones.
from: { topic: card-events }
time: { field: time, max_out_of_orderness: 5s, idle_timeout: 5s }
pattern:
  by: [card]
  sequence:
    - a: amount < 2
    - b+: amount > 500 and country <> a.country
    - not c: kind = 'confirmed'
  within: 10m
select: { card: a.card, tested: a.amount, stolen: sum(b.amount), times: count(b) }
---
# Each match is an event, which is notified once.
topic: card-tested-alerts
from: { topic: card-tested }
rules:
  - alert: CardTested
    expr: "true"
    labels: { severity: page }
    annotations:
      summary: "Card {{ $values.card }} lost {{ $values.stolen }} after a test payment"
