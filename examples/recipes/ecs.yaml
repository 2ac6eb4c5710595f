# Logs in the Elastic Common Schema: errors per service and minute.
#
# Loggers write {"log.level":"ERROR"}, and Filebeat writes {"log":{"level":"error"}}. The path
# log.level finds both. A name with @ needs backticks, and YAML needs quotes around these.
#
# To try it:
#
#   streamgauge topic create ecs-logs --partitions 1
#   streamgauge apply -f examples/recipes/ecs.yaml
#   examples/recent.sh examples/data/ecs-logs.jsonl | streamgauge produce ecs-logs
#   streamgauge consume ecs-errors --from-beginning
#   streamgauge consume ecs-alerts --from-beginning
topic: ecs-errors
from: { topic: ecs-logs }
time: { field: "`@timestamp`", max_out_of_orderness: 5s }
group_by: [service: service.name]
window: { tumbling: 1m }
aggregate:
  lines: count(*)
  errors: count_if(log.level ILIKE 'error')
  timeouts: count_if(message ILIKE '%timeout%')
---
topic: ecs-alerts
from: { topic: ecs-errors }
rules:
  - alert: ManyErrors
    expr: errors >= 3
    annotations: { summary: "{{ $labels.service }} logged {{ $value }} errors in a minute" }
