dashboard: opentelemetry
title: Services and hosts
variables: [service, host]
charts:
  - { topic: otel-services, column: per_second, title: Requests per second }
  - { topic: otel-services, column: error_rate, unit: ratio, title: Failed requests }
  - { topic: otel-services, column: p99_ms, title: p99 latency }
  - { topic: otel-logs, column: errors, title: Error logs per minute }
  - { topic: otel-routes, type: table, columns: [requests, error_rate, p99_ms], title: Routes,
      unit: { error_rate: ratio } }
  - { topic: otel-routes, column: p99_ms, title: p99 latency of the slowest routes }
  - { topic: otel-hosts, column: cpu_ratio, unit: ratio, title: CPU in use }
  - { topic: otel-hosts, column: memory_ratio, unit: ratio, title: Memory in use }
  - { topic: otel-filesystems, column: used_ratio, unit: ratio, title: Disk space in use }
  - { topic: otel-disks, column: busy_ratio, unit: ratio, title: Disk time in use }
  - { topic: otel-disks, column: read_bytes_per_second, unit: bytes, title: Disk reads per second }
  - { topic: otel-disks, column: written_bytes_per_second, unit: bytes,
      title: Disk writes per second }
  - { topic: otel-network, column: received_bytes_per_second, unit: bytes,
      title: Received per second }
  - { topic: otel-network, column: sent_bytes_per_second, unit: bytes, title: Sent per second }
