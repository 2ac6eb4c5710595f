# nginx's access log: requests and server errors per path and minute.
#
# The lines have the format "combined", with $request_time added at the end. That is extra[1].
#
# To try it:
#
#   streamgauge topic create nginx-access --partitions 1
#   streamgauge apply -f examples/recipes/nginx.yaml
#   examples/recent.sh examples/data/nginx-access.log | streamgauge produce nginx-access
#   streamgauge consume nginx-requests --from-beginning
#   streamgauge consume nginx-alerts --from-beginning
topic: nginx-requests
from: { topic: nginx-access, format: access_log }
time: { field: time, max_out_of_orderness: 5s }
group_by: [path]                         # NULL for a request that is not HTTP
window: { tumbling: 1m }
aggregate:
  requests: count(*)
  failed: count_if(status >= 500)
  bytes: sum(bytes)
  slowest_seconds: max(extra[1])
---
topic: nginx-alerts
from: { topic: nginx-requests }
rules:
  - alert: ServerErrors
    expr: failed > 0.2 * requests
    annotations:
      summary: "{{ $values.failed }} of {{ $values.requests }} requests to {{ $labels.path }} failed"
