# Cards that moved faster than a plane between two payments in a row.
#
# Payments without a place are left out. `geo_distance` gives kilometres, and `_time` milliseconds.
# docs/jobs/patterns.md has a timeline.
#
# To try it:
#
#   streamgauge topic create card-events
#   examples/recent.sh examples/data/card-events.jsonl | streamgauge produce card-events
#   streamgauge apply -f examples/impossible-travel.yaml
#   streamgauge consume impossible-travel --from-beginning
topic: impossible-travel
description: Cards that moved faster than a plane between two payments in a row.
from: { topic: card-events }
time: { field: time, max_out_of_orderness: 5s, idle_timeout: 5s }
where: lat is not null
pattern:
  by: [card]
  strict: true
  sequence:
    - a: true
    - b: geo_distance(a.lat, a.lon, lat, lon) > 50 + 900 * (_time - a._time) / 3600000
  within: 1d
  after_match: to next
select: { card: card, left: a.country, reached: b.country, minutes: (b._time - a._time) / 60000 }
---
# Each match is an event, which is notified once.
topic: impossible-travel-alerts
from: { topic: impossible-travel }
rules:
  - alert: ImpossibleTravel
    expr: "true"
    labels: { severity: page }
    annotations:
      summary: "Card {{ $values.card }} reached {{ $values.reached }} in {{ $values.minutes }} minutes"
