# An alert for records that a share group has rejected, or has failed on too often.
#
# A job skips records without a value, so the group must copy its records into the dead letters.
# `format: text` reads JSON and any other UTF-8; for Avro or Protobuf, name that format.
#
# To try it, with a share group `workers` that rejects a record:
#
#   streamgauge topic create dlq.orders --config errors.deadletterqueue.group.enable=true
#   streamgauge apply -f examples/dead-letters.yaml
#   kafka-configs.sh --bootstrap-server localhost:9092 --alter --group workers --add-config \
#     errors.deadletterqueue.topic.name=dlq.orders,errors.deadletterqueue.copy.record.enable=true
#   streamgauge consume dead-letter-alerts --from-beginning
topic: dead-letters
description: The dead letters of each share group, per minute.
from: { topic: dlq.orders, format: text }
time: processing
group_by:
  consumer: header('__dlq.errors.group')
  topic: header('__dlq.errors.topic')
window: { tumbling: 1m }
aggregate: { letters: count(*) }
---
topic: dead-letter-alerts
from: { topic: dead-letters }
rules:
  - alert: DeadLetters
    expr: letters > 0
    keep_firing_for: 15m
    annotations:
      summary: "{{ $labels.consumer }} has given up on records of {{ $labels.topic }}"
# notify: [ops]                          # needs a receiver, as in settings/receivers.yaml
