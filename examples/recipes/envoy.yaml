# Envoy's default access log: requests and failures per virtual host and minute.
#
# YAML joins the lines of the pattern with spaces. Istio's layout has further fields.
#
# To try it:
#
#   streamgauge topic create envoy-access --partitions 1
#   streamgauge apply -f examples/recipes/envoy.yaml
#   examples/recent.sh examples/data/envoy-access.log | streamgauge produce envoy-access
#   streamgauge consume envoy-requests --from-beginning
#   streamgauge consume envoy-alerts --from-beginning
topic: envoy-requests
from:
  topic: envoy-access
  format:
    regex: >-
      ^\[(?<time>[^\]]+)\] "(?<method>\S+) (?<path>.*?) (?<protocol>\S+)" (?<status>\d+)
      (?<flags>\S+) (?<received>\d+) (?<sent>\d+) (?<ms>\S+) (?<upstream_ms>\S+)
      "(?<forwarded_for>.*?)" "(?<user_agent>.*)" "(?<request_id>[^"]*)" "(?<authority>[^"]*)"
      "(?<upstream>[^"]*)"$
    types: { status: number, received: number, sent: number, ms: number, upstream_ms: number }
# The time is that of a request's start, but the line is written at its end.
time: { field: time, max_out_of_orderness: 20s }
group_by: [authority]
window: { tumbling: 1m }
aggregate:
  requests: count(*)
  failed: count_if(status >= 500 or status = 0)
  slowest_upstream_ms: max(upstream_ms)  # NULL if no upstream answered
---
topic: envoy-alerts
from: { topic: envoy-requests }
rules:
  - alert: UpstreamFailing
    expr: failed > 0.2 * requests
    annotations:
      summary: "{{ $values.failed }} of {{ $values.requests }} requests to {{ $labels.authority }} failed"
