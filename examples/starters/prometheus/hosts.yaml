# CPU, memory, disks and network of Linux hosts, with a dashboard and alerts.
#
# Prometheus scrapes node exporter, at any interval up to a minute, and sends the samples on by
# remote write. `streamgauge init prometheus` writes this file with that configuration, and prints
# the commands. The first results take two minutes. The job host-samples names the hosts.
#
# Windows span several scrapes, so that jitter leaves none empty. A sample that Prometheus has sent
# twice changes no counter, maximum or last value, and the forecast drops it. A stale marker has no
# value. Series that differ in other labels than the host's, as those of a redundant pair of servers
# do, are replicas of one counter.
topic: hosts
description: 1 if node exporter has answered in the last two minutes.
from: { topic: host-samples }
time: { field: time, max_out_of_orderness: 30s }  # a scrape's timeout, and Prometheus' batching
where: name in ('node_exporter_build_info', 'up')
group_by: [host]
window: { hopping: 2m, every: 1m }
configs: { compression.type: gzip }
aggregate:
  up: least(count(value) filter (where name <> 'up'), 1)
  targets: >
    count(distinct regexp_replace(json_query(attributes, '$') || json_query(resource, '$'),
      '"(replica|prometheus_replica|__replica__)": ?".*?"', ''))
    filter (where name <> 'up' and value is not null)
---
topic: hosts-alerts
from: { topic: hosts }
rules:
  # Empty windows count as 0, so this also fires, for every host, if Prometheus stops.
  - alert: HostSilent
    expr: up = 0
    for: 2m
    labels: { severity: page }
    annotations:
      summary: "{{ $labels.host }} sends no metrics"
  - alert: HostsShareName
    expr: targets > 1
    for: 5m
    labels: { severity: ticket }
    annotations:
      summary: "{{ $value }} targets count as {{ $labels.host }}: add a label of theirs to `host`"
---
topic: host-samples
description: The samples that the other jobs read, each with the name of its host.
from: { topic: samples }
time: { field: time }
# `up` is sent for a dead exporter too, so it is no sign of life. It makes a host known that has
# never answered; add the name of your scrape job if it is another.
where: >
  name in ('node_exporter_build_info', 'node_cpu_seconds_total', 'node_memory_MemAvailable_bytes',
           'node_memory_MemTotal_bytes', 'node_disk_read_bytes_total',
           'node_disk_written_bytes_total', 'node_disk_io_time_seconds_total')
  or name like 'node_filesystem_%' or name like 'node_network_%_total'
  or (name = 'up' and service in ('node', 'node-exporter', 'node_exporter'))
select:
  # The instance, after the labels that say where it is: berlin/localhost:9100. Add yours if another
  # one tells your hosts apart. A change renames a host, and HostSilent fires for the old name.
  host: >
    concat_ws('/', attributes ->> 'agent', attributes ->> 'cluster', attributes ->> 'datacenter',
      attributes ->> 'dc', attributes ->> 'env', attributes ->> 'environment', attributes ->> 'host',
      attributes ->> 'hostname', attributes ->> 'monitor', attributes ->> 'region',
      attributes ->> 'site', coalesce(attributes ->> 'instance', resource ->> 'service.instance.id'))
  time: time
  name: name
  value: value
  attributes: attributes
  resource: resource
configs: { compression.type: gzip, retention.ms: 172800000, segment.ms: 21600000 }
---
topic: host-usage
description: The shares of CPU time and of memory that are in use.
from: { topic: host-samples }
time: { field: time, max_out_of_orderness: 30s }
where: >
  value is not null and name in
  ('node_cpu_seconds_total', 'node_memory_MemAvailable_bytes', 'node_memory_MemTotal_bytes')
group_by: [host]
window: { hopping: 5m, every: 1m }
configs: { compression.type: gzip }
aggregate:
  # A share of all modes stays right if the host was off for a part of the window.
  cpu_ratio: >
    1 - increase(value, _key) filter (where attributes.mode = 'idle')
    / nullif(increase(value, _key) filter (where name = 'node_cpu_seconds_total'), 0)
  memory_ratio: >
    1 - last_value(value) filter (where name = 'node_memory_MemAvailable_bytes')
    / last_value(value) filter (where name = 'node_memory_MemTotal_bytes')
---
topic: host-usage-alerts
from: { topic: host-usage }
rules:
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
topic: host-filesystems
description: The space and the inodes of each file system.
from: { topic: host-samples }
time: { field: time, max_out_of_orderness: 30s }
where: >
  value is not null and name like 'node_filesystem_%'
  and attributes.fstype not in ('tmpfs', 'ramfs', 'squashfs', 'erofs', 'iso9660')
group_by: [host, mountpoint: attributes.mountpoint]
window: { hopping: 2m, every: 1m }
configs: { compression.type: gzip }
aggregate:
  used_ratio: >
    1 - free_bytes / nullif(last_value(value) filter (where name = 'node_filesystem_size_bytes'), 0)
  free_bytes: last_value(value) filter (where name = 'node_filesystem_avail_bytes')
  inodes_ratio: >
    1 - last_value(value) filter (where name = 'node_filesystem_files_free')
    / nullif(last_value(value) filter (where name = 'node_filesystem_files'), 0)
  read_only: last_value(value) filter (where name = 'node_filesystem_readonly')
---
topic: host-filesystem-alerts
from: { topic: host-filesystems }
rules:
  - alert: DiskAlmostFull
    expr: used_ratio > 0.95 and read_only = 0
    for: 5m
    labels: { severity: page }
    annotations:
      summary: "{{ $labels.mountpoint }} of {{ $labels.host }} is almost full"
  - alert: InodesAlmostUsedUp
    expr: inodes_ratio > 0.95 and read_only = 0
    for: 5m
    labels: { severity: page }
    annotations:
      summary: "{{ $labels.mountpoint }} of {{ $labels.host }} uses {{ $value }} of its inodes"
---
topic: host-forecast
description: The free space in four hours, if it goes on as in the last hour.
from: { topic: host-samples }
time: { field: time, max_out_of_orderness: 30s }
where: >
  value is not null and name = 'node_filesystem_avail_bytes'
  and attributes.fstype not in ('tmpfs', 'ramfs', 'squashfs', 'erofs', 'iso9660')
distinct: { by: [_key, time], within: 75m }  # a copy of a sample would tilt the line
group_by: [host, mountpoint: attributes.mountpoint]
window: { hopping: 1h, every: 1m }
configs: { compression.type: gzip }
aggregate:
  free_in_4h_bytes: >
    regr_intercept(value, epoch(time)) + bytes_per_second * (epoch(window_end) + 4 * 3600)
  bytes_per_second: regr_slope(value, epoch(time))
  observed_minutes: (max(epoch(time)) - min(epoch(time))) / 60
---
topic: host-forecast-alerts
from: { topic: host-forecast }
rules:
  - alert: DiskFullInFourHours
    expr: free_in_4h_bytes < 0 and observed_minutes >= 15
    for: 5m
    labels: { severity: page }
    annotations:
      summary: "{{ $labels.mountpoint }} of {{ $labels.host }} will be full within four hours"
---
topic: host-disks
description: The throughput of each disk, and the share of time in which it is busy.
from: { topic: host-samples }
time: { field: time, max_out_of_orderness: 30s }
where: >
  value is not null and name in
  ('node_disk_read_bytes_total', 'node_disk_written_bytes_total', 'node_disk_io_time_seconds_total')
group_by: [host, device: attributes.device]
window: { hopping: 5m, every: 1m }
configs: { compression.type: gzip }
aggregate:
  read_bytes_per_second: >
    rate(value, replica => _key) filter (where name = 'node_disk_read_bytes_total')
  written_bytes_per_second: >
    rate(value, replica => _key) filter (where name = 'node_disk_written_bytes_total')
  busy_ratio: rate(value, replica => _key) filter (where name = 'node_disk_io_time_seconds_total')
---
topic: host-network
description: The traffic and the errors of each network interface.
from: { topic: host-samples }
time: { field: time, max_out_of_orderness: 30s }
where: >
  value is not null and name like 'node_network_%_total'
  and attributes.device <> 'lo' and attributes.device not like 'veth%'
group_by: [host, device: attributes.device]
window: { hopping: 5m, every: 1m }
configs: { compression.type: gzip }
aggregate:
  received_bytes_per_second: >
    rate(value, replica => _key) filter (where name = 'node_network_receive_bytes_total')
  sent_bytes_per_second: >
    rate(value, replica => _key) filter (where name = 'node_network_transmit_bytes_total')
  error_ratio: >
    increase(value, _key) filter (where name like '%_errs_total')
    / nullif(increase(value, _key) filter (where name like '%_packets_total'), 0)
---
topic: host-network-alerts
from: { topic: host-network }
rules:
  - alert: NetworkErrors
    expr: error_ratio > 0.01
    for: 10m
    labels: { severity: ticket }
    annotations:
      summary: "{{ $labels.device }} of {{ $labels.host }} has {{ $value }} errors per packet"
---
dashboard: hosts
title: Hosts
charts:
  - { topic: host-usage, column: cpu_ratio, unit: ratio, title: CPU in use }
  - { topic: host-usage, column: memory_ratio, unit: ratio, title: Memory in use }
  - { topic: host-filesystems, column: used_ratio, unit: ratio, title: Disk space in use }
  - { topic: host-forecast, column: free_in_4h_bytes, unit: bytes,
      title: Free disk space in four hours }
  - { topic: host-disks, column: read_bytes_per_second, unit: bytes, title: Disk reads per second }
  - { topic: host-disks, column: written_bytes_per_second, unit: bytes,
      title: Disk writes per second }
  - { topic: host-network, column: received_bytes_per_second, unit: bytes,
      title: Received per second }
  - { topic: host-network, column: sent_bytes_per_second, unit: bytes, title: Sent per second }
  - { topic: hosts, column: up, title: Answering, size: wide }
