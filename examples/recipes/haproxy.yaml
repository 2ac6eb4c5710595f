# HAProxy's HTTP log (option httplog): requests and failures per backend and minute.
#
# The pattern has no ^, so a syslog header may precede the line. YAML joins its lines with spaces.
# Other messages, such as "Server is DOWN", count as unreadable. HAProxy writes local times.
#
# To try it:
#
#   streamgauge topic create haproxy-log --partitions 1
#   streamgauge apply -f examples/recipes/haproxy.yaml
#   examples/recent.sh examples/data/haproxy.log | streamgauge produce haproxy-log
#   streamgauge consume haproxy-requests --from-beginning
#   streamgauge consume haproxy-alerts --from-beginning
topic: haproxy-requests
from:
  topic: haproxy-log
  format:
    regex: >-
      (?<client>\S+):\d+ \[(?<time>[^\]]+)\] (?<frontend>\S+) (?<backend>[^ /]+)/(?<server>\S+)
      [-\d]+/(?<queue_ms>[-\d]+)/(?<connect_ms>[-\d]+)/(?<response_ms>[-\d]+)/\+?(?<ms>\d+)
      (?<status>[-\d]+) \+?(?<bytes>\d+) \S+ \S+ (?<termination>\S+) \S+ \S+
      (?:\{.*?\} )*"(?<request>[^"]*)
    types:
      { queue_ms: number, connect_ms: number, response_ms: number, ms: number, status: number,
        bytes: number }
# The time is that of a request's start, but the line is written at its end.
time: { field: time, time_zone: UTC, max_out_of_orderness: 35s }
group_by: [backend]
window: { tumbling: 1m }
aggregate:
  requests: count(*)
  failed: count_if(status >= 500)
  mean_response_ms: avg(nullif(response_ms, -1))  # -1 means that no response came
---
topic: haproxy-alerts
from: { topic: haproxy-requests }
rules:
  - alert: BackendFailing
    expr: failed > 0.2 * requests
    annotations:
      summary: "{{ $values.failed }} of {{ $values.requests }} requests to {{ $labels.backend }} failed"
