# Temperatures per sensor and minute, with sensors that have fallen silent.
#
# Measurements look like this:
#
#   {"sensor":"hall-3","celsius":21.4,"time":"2026-01-01T12:00:03Z"}
#
# With `empty: zero`, a sensor that has sent something within the last ten minutes has a result
# for every minute. If `measurements` is 0, it has fallen silent. A reading holds until the next
# one, so `weighted` and `current` have values then too.
#
# To try it:
#
#   streamgauge topic create measurements --partitions 2
#   streamgauge apply -f examples/sensors.yaml
#   examples/recent.sh examples/data/measurements.jsonl | streamgauge produce measurements
#   streamgauge consume sensors --from-beginning
#   curl 'localhost:9644/api/topics/sensor-readings/results?sensor=hall-3'
topic: sensors
description: Temperatures per sensor and minute; no measurements mean a silent sensor.
from: { topic: measurements, format: json }
time: { field: time, max_out_of_orderness: 5s, idle_timeout: 5s }
group_by: [sensor]
window: { tumbling: 1m }
aggregate:
  measurements: count(*)
  celsius: avg(celsius)
  coldest: min(celsius)
  warmest: max(celsius)
  last: last_value(celsius)
  weighted: time_weighted_avg(celsius)
  current: locf(celsius)
empty: zero
forget_after: 10m
---
# A table, in which an application reads a sensor's row by its key.
topic: sensor-readings
description: The latest measurement of each sensor.
from: { topic: measurements, format: json }
time: { field: time }
group_by: [sensor]
aggregate: { celsius: last_value(celsius), measured: max(time) }
