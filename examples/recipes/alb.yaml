# The access log of an AWS Application Load Balancer: requests and failures per host and 5 minutes.
#
# AWS adds fields at the end, so the pattern has no $. YAML joins its lines with spaces. Each node
# of the load balancer delivers a file every five minutes, so the job waits for the others.
#
# To try it, with a sample that ends 10 minutes ago, so that the wait is over:
#
#   streamgauge topic create alb-log --partitions 1
#   streamgauge apply -f examples/recipes/alb.yaml
#   t=$(($(date +%s) - 600))
#   examples/recent.sh -w 300 -n $t examples/data/alb.log | streamgauge produce alb-log
#   streamgauge consume alb-requests --from-beginning
#   streamgauge consume alb-alerts --from-beginning
topic: alb-requests
from:
  topic: alb-log
  format:
    regex: >-
      ^(?<type>\S+) (?<time>\S+) (?<balancer>\S+) (?<client>\S+):\d+ (?<target>\S+) \S+
      (?<target_seconds>\S+) \S+ (?<status>\S+) (?<target_status>\S+) (?<received>\S+) (?<sent>\S+)
      "(?<method>\S+) (?<url>.*?) (?<protocol>\S+) ?" "(?<user_agent>.*?)" (?<cipher>\S+) (?<tls>\S+)
    types:
      { target_seconds: number, status: number, target_status: number, received: number,
        sent: number }
time: { field: time, max_out_of_orderness: 10m }
where: not ip_in_subnet(client, '10.0.0.0/8')    # Leaves out internal probes
group_by:
  host: parse_url(url, 'HOST')
window: { tumbling: 5m }
aggregate:
  requests: count(*)
  failed: count_if(status >= 500)
  slowest_seconds: max(nullif(target_seconds, -1))  # -1 means that no target answered
---
topic: alb-alerts
from: { topic: alb-requests }
rules:
  - alert: TargetsFailing
    expr: failed > 0.2 * requests
    annotations:
      summary: "{{ $values.failed }} of {{ $values.requests }} requests to {{ $labels.host }} failed"
