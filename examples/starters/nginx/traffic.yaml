# Traffic, errors and paths of an access log in nginx's default format, "combined".
#
# nginx logs 499 if the client gives up before the response, as all do when an upstream hangs. So
# that status counts as a server error.
topic: nginx-traffic
description: Requests, errors and bytes per minute.
from: { topic: nginx-access, format: access_log }
time: { field: time, max_out_of_orderness: 5s }
window: { tumbling: 1m }
aggregate:
  requests: count(*)
  client_errors: count_if(status between 400 and 498)
  server_errors: count_if(status >= 499)
  error_rate: server_errors / nullif(requests, 0)
  sent_bytes: sum(bytes)
  clients: approx_count_distinct(client)
---
topic: nginx-paths
description: Requests and server errors per path and minute.
from: { topic: nginx-access, format: access_log }
time: { field: time, max_out_of_orderness: 5s }
where: status not between 400 and 498     # scanners ask for endless paths that do not exist
group_by: [path]
window: { tumbling: 1m }
aggregate:
  requests: count(*)
  server_errors: count_if(status >= 499)
---
topic: nginx-traffic-alerts
from: { topic: nginx-traffic }
rules:
  # The minimum keeps a single failure in a quiet night from paging.
  - alert: ServerErrors
    expr: error_rate > 0.05 and server_errors >= 5
    labels: { severity: page }
    annotations:
      summary: "{{ $values.server_errors }} of {{ $values.requests }} requests failed in a minute"
---
topic: nginx-hosts
description: The minutes with requests in each host's last half hour, and those since its last request.
from: { topic: nginx-access, format: access_log }
time: { field: time, max_out_of_orderness: 5s }
group_by:
  host: coalesce(_key, 'nginx')           # the sender puts its host's name into the key
window: { hopping: 30m, every: 1m }
aggregate:
  active_minutes: count(distinct floor(epoch(time) / 60))
  silent_minutes: floor((epoch(window_end) - max(epoch(time))) / 60)
---
topic: nginx-host-alerts
from: { topic: nginx-hosts }
rules:
  # nginx, its host or the sender has stopped. Only a log that had lines in every minute pages, so a
  # quiet night does not. A health check that nginx logs each minute gives any site this page.
  - alert: LogSilent
    expr: silent_minutes >= 5 and active_minutes >= 25
    recover: silent_minutes < 5
    no_data: keep
    labels: { severity: page }
    annotations:
      summary: "The access log of {{ $labels.host }} has stopped"
  - alert: LogSilent
    expr: active_minutes = 0
    for: 12h
    labels: { severity: ticket }
    annotations:
      summary: "The access log of {{ $labels.host }} has had no line for half a day"
