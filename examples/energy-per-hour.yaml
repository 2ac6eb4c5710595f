# Energy per site and hour: lines of CSV come in, and Avro goes out.
#
# Readings look like this:
#
#   2026-01-01T12:15:00Z;Office;0.1;false
#
# The job registers the schema of its results as energy-per-hour-value. The casts give each column
# a single type there; see docs/jobs/formats.md.
#
# To try it:
#
#   streamgauge topic create readings --partitions 1
#   streamgauge apply -f examples/energy-per-hour.yaml
#   examples/recent.sh -w 3600 examples/data/readings.csv | streamgauge produce readings
#   streamgauge consume energy-per-hour --from-beginning --decode
topic: energy-per-hour
description: Measured energy per site and hour.
partitions: 1
format: avro
from:
  topic: readings
  format: { csv: [time, site, kwh: number, estimated: boolean], delimiter: ";" }
time: { field: time }
where: not estimated
group_by: [site: cast(site as varchar)]
window: { tumbling: 1h }
aggregate:
  readings: count(*)
  kwh: cast(sum(kwh) as decimal(12, 3))
