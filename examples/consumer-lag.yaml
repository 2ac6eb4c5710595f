# The lag of each consumer group and share group, from the brokers' own metrics, with an alert.
#
# To try it, with a group that has read nothing of 1,500 records:
#
#   streamgauge apply -f examples/consumer-lag.yaml
#   seq 1500 | streamgauge produce backlog
#   streamgauge group reset-offsets billing --topic backlog --to earliest
#   streamgauge consume lag-alerts --from-beginning
topic: consumer-lag
description: The most records that a consumer group was behind in a minute.
from: { topic: __streamgauge_metrics }
time: { field: time, max_out_of_orderness: 10s }
where: name = 'kafka_consumergroup_lag_sum'
group_by: { consumer: attributes.consumergroup, topic: attributes.topic }
window: { tumbling: 1m }
aggregate: { lag: max(value) }
---
topic: lag-alerts
from: { topic: consumer-lag }
rules:
  - alert: ConsumerLag
    expr: lag > 1000
    for: 2m
    annotations:
      summary: "{{ $labels.consumer }} is {{ $value }} records behind in {{ $labels.topic }}"
# notify: [ops]                          # needs a receiver, as in settings/receivers.yaml
