# Sensors that sent the same value five times in a row.
#
# The pattern is strict: any other value between them ends the partial match. docs/jobs/patterns.md
# has a timeline.
#
# To try it:
#
#   streamgauge topic create temperatures
#   examples/recent.sh examples/data/readings.jsonl | streamgauge produce temperatures
#   streamgauge apply -f examples/stuck-sensor.yaml
#   streamgauge consume stuck-sensor --from-beginning
topic: stuck-sensor
description: Sensors that sent the same value five times in a row.
from: { topic: temperatures }
time: { field: time, max_out_of_orderness: 5s, idle_timeout: 5s }
pattern:
  by: [sensor]
  strict: true
  sequence:
    - held: celsius is not null
    - same{4}: celsius = held.celsius
  within: 1h
select: { sensor: sensor, celsius: celsius, since: match_start }
