# Error rate and response times per service over the last minute, every ten seconds.
#
# Request logs look like this. The event time is the timestamp of the Kafka record, so the log line
# needs none:
#
#   {"service":"checkout","status":200,"duration_ms":31.4}
#
# To try it:
#
#   streamgauge topic create requests --partitions 2
#   streamgauge apply -f examples/request-health.yaml
#   streamgauge produce requests < examples/data/requests.jsonl
#   streamgauge consume request-health --from-beginning
topic: request-health
description: Requests, failures and response times per service over the last minute.
from: { topic: requests, format: json }
time: { max_out_of_orderness: 2s, idle_timeout: 5s }
group_by: [service]
window: { hopping: 1m, every: 10s }
aggregate:
  requests: count(*)
  failed: count(*) filter (where status >= 500)
  error_rate: failed / requests
  mean_ms: avg(duration_ms)
  p99_ms: approx_percentile(duration_ms, 0.99)
  slowest_ms: max(duration_ms)
