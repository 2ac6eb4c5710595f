# Telegraf's metrics in InfluxDB's line protocol, the default of its Kafka output: CPU per host.
#
# All measurements share a topic, so `where` picks one. A record may hold several lines.
#
# To try it:
#
#   streamgauge topic create telegraf --partitions 1
#   streamgauge apply -f examples/recipes/telegraf.yaml
#   examples/recent.sh examples/data/telegraf.txt | streamgauge produce telegraf
#   streamgauge consume host-cpu --from-beginning
#   streamgauge consume host-alerts --from-beginning
topic: host-cpu
from: { topic: telegraf, format: influx }
time: { field: time, max_out_of_orderness: 20s }   # Telegraf sends every 10 s
where: measurement = 'cpu' and tags.cpu = 'cpu-total'
group_by: [tags.host]
window: { tumbling: 1m }
aggregate:
  samples: count(*)
  busy_percent: avg(100 - usage_idle)
---
topic: host-alerts
from: { topic: host-cpu }
rules:
  - alert: CpuSaturated
    expr: busy_percent > 90
    annotations: { summary: "{{ $labels.host }} is {{ $value }} % busy" }
