# CPU, memory and disk space of each host, from the Collector's receiver of host metrics.
#
# The receiver calls an attribute `state` that newer conventions give three names, hence `coalesce`.
# Windows span two minutes, so that none is empty at a collection interval of up to a minute.
topic: otel-hosts
description: The shares of CPU time and of memory that are in use.
from: { topic: otlp_metrics, format: otlp }
time: { field: time, max_out_of_orderness: 15s }
where: name in ('system.cpu.time', 'system.memory.usage')
group_by:
  host: resource ->> 'host.name'
window: { hopping: 2m, every: 1m }
aggregate:
  points: count(*)
  cpu_ratio: >
    1 - increase(value, _key)
      filter (where coalesce(attributes ->> 'state', attributes ->> 'cpu.mode') = 'idle')
    / nullif(increase(value, _key) filter (where name = 'system.cpu.time'), 0)
  memory_ratio: >
    sum(value)
      filter (where coalesce(attributes ->> 'state', attributes ->> 'system.memory.state') = 'used')
    / sum(value)
      filter (where coalesce(attributes ->> 'state', attributes ->> 'system.memory.state')
        in ('used', 'free', 'cached', 'buffered'))
---
topic: otel-filesystems
description: The share of each file system's space that is in use.
from: { topic: otlp_metrics, format: otlp }
time: { field: time, max_out_of_orderness: 15s }
where: >
  name = 'system.filesystem.usage'
  and coalesce(attributes ->> 'mode', attributes ->> 'system.filesystem.mode') is distinct from 'ro'
group_by:
  host: resource ->> 'host.name'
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
