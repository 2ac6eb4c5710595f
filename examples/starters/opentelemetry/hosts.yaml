# CPU, memory, disks and network of each host, from the Collector's receiver of host metrics.
#
# The Collector must set `host.name` and enable system.memory.utilization, as settings/collector.yaml
# does. Some SDKs send metrics of the same names with other meanings, which are left out.
#
# Newer conventions have other names for the receiver's attributes, hence `coalesce`.
# Windows span two minutes, so that none is empty at a collection interval of up to a minute.
topic: otel-hosts
description: The shares of CPU time and of memory that are in use.
from: { topic: otlp_metrics, format: otlp }
time: { field: time, max_out_of_orderness: 15s }
# Linux lets iowait fall, which would count as a reset of the counter.
where: >
  name in ('system.cpu.time', 'system.memory.utilization')
  and coalesce(attributes ->> 'state', attributes ->> 'cpu.mode', '') not in ('wait', 'iowait')
  and resource ->> 'telemetry.sdk.language' is null
group_by:
  host: coalesce(resource ->> 'host.name', 'unnamed')
window: { hopping: 2m, every: 1m }
aggregate:
  points: count(*)
  cpu_ratio: >
    1 - increase(value, _key)
      filter (where coalesce(attributes ->> 'state', attributes ->> 'cpu.mode') = 'idle')
    / nullif(increase(value, _key) filter (where name = 'system.cpu.time'), 0)
  memory_ratio: >
    last_value(value) filter (where name = 'system.memory.utilization'
      and coalesce(attributes ->> 'state', attributes ->> 'system.memory.state') = 'used')
---
topic: otel-filesystems
description: The share of each file system's space that is in use.
from: { topic: otlp_metrics, format: otlp }
time: { field: time, max_out_of_orderness: 15s }
where: >
  name = 'system.filesystem.usage' and resource ->> 'telemetry.sdk.language' is null
  and coalesce(attributes ->> 'mode', attributes ->> 'system.filesystem.mode') is distinct from 'ro'
group_by:
  host: coalesce(resource ->> 'host.name', 'unnamed')
  mountpoint: coalesce(attributes ->> 'mountpoint', attributes ->> 'system.filesystem.mountpoint')
window: { hopping: 2m, every: 1m }
aggregate:
  used_bytes: >
    last_value(value)
      filter (where coalesce(attributes ->> 'state', attributes ->> 'system.filesystem.state') = 'used')
  free_bytes: >
    last_value(value)
      filter (where coalesce(attributes ->> 'state', attributes ->> 'system.filesystem.state') = 'free')
  used_ratio: used_bytes / nullif(used_bytes + free_bytes, 0)
---
topic: otel-disks
description: The throughput of each disk, and the share of time in which it is busy.
from: { topic: otlp_metrics, format: otlp }
time: { field: time, max_out_of_orderness: 15s }
where: >
  name in ('system.disk.io', 'system.disk.io_time') and resource ->> 'telemetry.sdk.language' is null
  and coalesce(attributes ->> 'device', attributes ->> 'system.device') not like 'loop%'
group_by:
  host: coalesce(resource ->> 'host.name', 'unnamed')
  device: coalesce(attributes ->> 'device', attributes ->> 'system.device')
window: { hopping: 2m, every: 1m }
aggregate:
  read_bytes_per_second: >
    rate(value, _key)
      filter (where coalesce(attributes ->> 'direction', attributes ->> 'disk.io.direction') = 'read')
  written_bytes_per_second: >
    rate(value, _key)
      filter (where coalesce(attributes ->> 'direction', attributes ->> 'disk.io.direction') = 'write')
  busy_ratio: rate(value, _key) filter (where name = 'system.disk.io_time')
---
topic: otel-network
description: The traffic and the errors of each network interface.
from: { topic: otlp_metrics, format: otlp }
time: { field: time, max_out_of_orderness: 15s }
where: >
  name in ('system.network.io', 'system.network.errors', 'system.network.packets')
  and resource ->> 'telemetry.sdk.language' is null
  and not regexp_like(coalesce(attributes ->> 'device', attributes ->> 'network.interface.name'),
    '^(lo$|veth)')
group_by:
  host: coalesce(resource ->> 'host.name', 'unnamed')
  device: coalesce(attributes ->> 'device', attributes ->> 'network.interface.name')
window: { hopping: 2m, every: 1m }
aggregate:
  received_bytes_per_second: >
    rate(value, _key) filter (where name = 'system.network.io'
      and coalesce(attributes ->> 'direction', attributes ->> 'network.io.direction') = 'receive')
  sent_bytes_per_second: >
    rate(value, _key) filter (where name = 'system.network.io'
      and coalesce(attributes ->> 'direction', attributes ->> 'network.io.direction') = 'transmit')
  error_ratio: >
    increase(value, _key) filter (where name = 'system.network.errors')
    / nullif(increase(value, _key) filter (where name = 'system.network.packets'), 0)
---
topic: otel-host-alerts
from: { topic: otel-hosts }
rules:
  - alert: HostSilent
    expr: points = 0
    for: 2m
    labels: { severity: page }
    annotations:
      summary: "{{ $labels.host }} sends no metrics"
  - alert: HostCpuBusy
    expr: cpu_ratio > 0.9
    for: 15m
    labels: { severity: ticket }
    annotations:
      summary: "{{ $labels.host }} uses {{ $value }} of its CPU time"
  - alert: HostMemoryLow
    expr: memory_ratio > 0.9
    for: 5m
    recover: memory_ratio < 0.85
    labels: { severity: page }
    annotations:
      summary: "{{ $labels.host }} uses {{ $value }} of its memory"
  - alert: HostMemoryUnknown
    expr: memory_ratio is null and points > 0
    for: 5m
    labels: { severity: ticket }
    annotations:
      summary: "The Collector of {{ $labels.host }} must enable system.memory.utilization"
---
topic: otel-filesystem-alerts
from: { topic: otel-filesystems }
rules:
  - alert: DiskAlmostFull
    expr: used_ratio > 0.95
    for: 5m
    labels: { severity: page }
    annotations:
      summary: "{{ $labels.mountpoint }} of {{ $labels.host }} is almost full"
---
topic: otel-network-alerts
from: { topic: otel-network }
rules:
  - alert: NetworkErrors
    expr: error_ratio > 0.01
    for: 10m
    labels: { severity: ticket }
    annotations:
      summary: "{{ $labels.device }} of {{ $labels.host }} has {{ $value }} errors per packet"
