# Cards that are used as thieves use them: in several countries at once, or tried out with many small
# payments.
#
# Payments look like this:
#
#   {"card":"c-881","country":"NL","amount":1.00,"approved":false,"time":"2026-01-01T12:00:03Z"}
#
# A card is reported for every stretch of ten minutes in which it was used in two or more countries,
# or declined five times. Such a stretch begins every minute. With `emit: on_change` the first result
# comes with the payment that makes it, not at the end of the stretch.
#
# To try it:
#
#   streamgauge topic create payments --partitions 2
#   streamgauge apply -f examples/payment-fraud.yaml
#   examples/recent.sh examples/data/payments.jsonl | streamgauge produce payments
#   streamgauge consume payment-fraud --from-beginning
topic: payment-fraud
description: Cards that were used in several countries, or declined often, within ten minutes.
from: { topic: payments, format: json }
time: { field: time, max_out_of_orderness: 5s, idle_timeout: 5s }
group_by: [card]
window: { hopping: 10m, every: 1m }
aggregate:
  payments: count(*)
  countries: count(distinct country)
  declined: count(*) filter (where not approved)
  amount: sum(amount) filter (where approved)
having: countries >= 2 OR declined >= 5
emit: on_change
