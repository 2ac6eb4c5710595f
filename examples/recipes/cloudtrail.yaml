# AWS CloudTrail: calls and denied calls per identity, every five minutes.
#
# A record is one log file, whose events are in the list Records. They are in no order, and files
# come minutes after their events, so the job waits long for stragglers.
#
# To try it, with a sample that ends 15 minutes ago, so that the wait is over:
#
#   streamgauge topic create cloudtrail --partitions 1
#   streamgauge apply -f examples/recipes/cloudtrail.yaml
#   t=$(($(date +%s) - 900))
#   examples/recent.sh -w 300 -n $t examples/data/cloudtrail.jsonl | streamgauge produce cloudtrail
#   streamgauge consume aws-calls --from-beginning
#   streamgauge consume aws-alerts --from-beginning
topic: aws-calls
from: { topic: cloudtrail, unnest: Records }
time: { field: eventTime, max_out_of_orderness: 15m }
group_by: [userIdentity.arn]
window: { tumbling: 5m }
aggregate:
  calls: count(*)
  writes: count_if(not readOnly)
  denied: count_if(regexp_like(errorCode, 'AccessDenied|Unauthorized'))
---
topic: aws-alerts
from: { topic: aws-calls }
rules:
  - alert: CallsDenied
    expr: denied >= 3
    annotations: { summary: "{{ $value }} calls of {{ $labels.arn }} were denied" }
