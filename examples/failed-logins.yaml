# Addresses from which many logins fail: somebody is guessing passwords.
#
# Logins look like this:
#
#   {"address":"203.0.113.9","user":"ada","succeeded":false,"time":"2026-01-01T12:00:03Z"}
#
# An address is reported for every stretch of five minutes with ten failed logins or more. Such a
# stretch begins every minute, so an attack cannot hide between two of them. `users` tells guessing
# one user's password from trying one password on many users.
#
# To try it:
#
#   streamgauge topic create logins --partitions 2
#   streamgauge apply -f examples/failed-logins.yaml
#   examples/recent.sh examples/data/logins.jsonl | streamgauge produce logins
#   streamgauge consume failed-logins --from-beginning
topic: failed-logins
description: Addresses with ten or more failed logins within five minutes.
from: { topic: logins, format: json }
time: { field: time, max_out_of_orderness: 5s, idle_timeout: 5s }
where: NOT succeeded
group_by: [address]
window: { hopping: 5m, every: 1m }
aggregate:
  failed: count(*)
  users: count(distinct user)
  most_tried: top_k(user, 3)
having: failed >= 10
