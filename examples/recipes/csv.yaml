# A spreadsheet's CSV file of bicycle trips: distance and fares per station and hour.
#
# The header line is skipped. 01/02/2026 could be two days, so the times need a format, and they
# are local ones. A trip whose fare is "n/a" still counts.
#
# To try it:
#
#   streamgauge topic create trips --partitions 1
#   streamgauge apply -f examples/recipes/csv.yaml
#   examples/recent.sh -w 3600 examples/data/trips.csv | streamgauge produce trips
#   streamgauge consume trips-per-hour --from-beginning
#   streamgauge consume trip-alerts --from-beginning
topic: trips-per-hour
from:
  topic: trips
  format: { csv: [started, station, km: number, fare: number, member: boolean] }
time: { field: started, format: "dd/MM/yyyy HH:mm", time_zone: Asia/Kolkata }
group_by: [station]
window: { tumbling: 1h }
aggregate:
  trips: count(*)
  km: sum(km)
  fares: sum(fare)
---
topic: trip-alerts
from: { topic: trips-per-hour }
rules:
  - alert: MoreRefundsThanFares
    expr: fares < 0
    annotations: { summary: "Fares at {{ $labels.station }} sum to {{ $value }}" }
