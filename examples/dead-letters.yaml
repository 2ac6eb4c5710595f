# An alert for records that a share group has rejected, or has failed on too often.
#
# It counts what is appended to the topics `dlq.*`, from the brokers' own metrics. A job over such a
# topic would skip the dead letters without a value, which are the default. Counting begins with a
# topic's first sample, up to 15 s after its creation, so create the topic in advance.
#
# To try it, with a share group `workers` that rejects a record:
#
#   streamgauge topic create dlq.orders --config errors.deadletterqueue.group.enable=true
#   streamgauge apply -f examples/dead-letters.yaml
#   kafka-configs.sh --bootstrap-server localhost:9092 --alter --group workers --add-config \
#     errors.deadletterqueue.topic.name=dlq.orders
#   streamgauge consume dead-letter-alerts --from-beginning
topic: dead-letters
description: The new records of each dead-letter topic, per minute.
from: { topic: __streamgauge_metrics }
time: { field: time, max_out_of_orderness: 10s }
where: name = 'kafka_server_brokertopicmetrics_messagesin_total' and attributes.topic like 'dlq.%'
group_by: { topic: attributes.topic }
window: { tumbling: 1m }
aggregate:
  letters: increase(value, _key, start => start_time)
---
topic: dead-letter-alerts
from: { topic: dead-letters }
rules:
  - alert: DeadLetters
    expr: letters > 0
    keep_firing_for: 15m
    annotations:
      summary: "A share group has given up on records; see {{ $labels.topic }}"
# notify: [ops]                          # needs a receiver, as in settings/receivers.yaml
