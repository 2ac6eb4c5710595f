# Traffic, errors and paths of an access log in nginx's default format, "combined".
topic: nginx-traffic
description: Requests, errors and bytes per minute.
from: { topic: nginx-access, format: access_log }
time: { field: time, max_out_of_orderness: 5s }
window: { tumbling: 1m }
aggregate:
  requests: count(*)
  client_errors: count_if(status between 400 and 499)
  server_errors: count_if(status >= 500)
  error_rate: server_errors / nullif(requests, 0)
  sent_bytes: sum(bytes)
  clients: approx_count_distinct(client)
---
topic: nginx-paths
description: Requests and server errors per path and minute.
from: { topic: nginx-access, format: access_log }
time: { field: time, max_out_of_orderness: 5s }
where: status not between 400 and 499     # scanners ask for endless paths that do not exist
group_by: [path]
window: { tumbling: 1m }
aggregate:
  requests: count(*)
  server_errors: count_if(status >= 500)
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
