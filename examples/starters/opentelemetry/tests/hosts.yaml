files: [../hosts.yaml]
tests:
  - name: a host reports for half a minute, and falls silent
    records:
      otlp_metrics:
        - value: >-
            {"time":"2026-01-01T12:00:10Z","name":"system.cpu.time","value":100,
            "attributes":{"state":"idle"},"resource":{"host.name":"web-1"}}
          key: idle
        - value: >-
            {"time":"2026-01-01T12:00:10Z","name":"system.cpu.time","value":50,
            "attributes":{"state":"user"},"resource":{"host.name":"web-1"}}
          key: user
        - value: >-
            {"time":"2026-01-01T12:00:10Z","name":"system.memory.utilization","value":0.75,
            "attributes":{"state":"used"},"resource":{"host.name":"web-1"}}
        - value: >-
            {"time":"2026-01-01T12:00:10Z","name":"system.memory.utilization","value":0.25,
            "attributes":{"state":"free"},"resource":{"host.name":"web-1"}}
        - value: >-
            {"time":"2026-01-01T12:00:10Z","name":"system.filesystem.usage","value":10,
            "attributes":{"state":"used","mountpoint":"/"},"resource":{"host.name":"web-1"}}
        - value: >-
            {"time":"2026-01-01T12:00:10Z","name":"system.filesystem.usage","value":40,
            "attributes":{"state":"free","mountpoint":"/"},"resource":{"host.name":"web-1"}}
        - value: >-
            {"time":"2026-01-01T12:00:40Z","name":"system.cpu.time","value":115,
            "attributes":{"state":"idle"},"resource":{"host.name":"web-1"}}
          key: idle
        - value: >-
            {"time":"2026-01-01T12:00:40Z","name":"system.cpu.time","value":65,
            "attributes":{"state":"user"},"resource":{"host.name":"web-1"}}
          key: user
    until: 2026-01-01T12:05:00Z
    expect:
      otel-hosts:
        - { window_end: 2026-01-01T12:01:00Z, host: web-1, cpu_ratio: 0.5, memory_ratio: 0.75 }
        - { window_end: 2026-01-01T12:02:00Z, host: web-1, cpu_ratio: 0.5, memory_ratio: 0.75 }
      otel-filesystems:
        - { window_end: 2026-01-01T12:01:00Z, mountpoint: /, used_ratio: 0.2 }
        - { window_end: 2026-01-01T12:02:00Z, mountpoint: /, used_ratio: 0.2 }
      otel-host-alerts:
        - { alert: HostSilent, labels: { host: web-1 }, fired_at: 2026-01-01T12:04:00Z }
  - name: shared memory counts as used, although it is also cached
    records:
      otlp_metrics:
        - value: >-
            {"time":"2026-01-01T12:00:10Z","name":"system.memory.utilization","value":0.98,
            "attributes":{"state":"used"},"resource":{"host.name":"web-1"}}
        - value: >-
            {"time":"2026-01-01T12:00:10Z","name":"system.memory.utilization","value":0.26,
            "attributes":{"state":"cached"},"resource":{"host.name":"web-1"}}
        - value: >-
            {"time":"2026-01-01T12:02:10Z","name":"system.memory.utilization","value":0.98,
            "attributes":{"state":"used"},"resource":{"host.name":"web-1"}}
        - value: >-
            {"time":"2026-01-01T12:04:10Z","name":"system.memory.utilization","value":0.98,
            "attributes":{"state":"used"},"resource":{"host.name":"web-1"}}
    until: 2026-01-01T12:06:00Z
    expect:
      otel-host-alerts:
        - { alert: HostMemoryLow, value: 0.98, fired_at: 2026-01-01T12:05:00Z }
  - name: a Collector that does not send the memory's utilization is reported
    records:
      otlp_metrics:
        - value: >-
            {"time":"2026-01-01T12:00:10Z","name":"system.cpu.time","value":100,
            "attributes":{"state":"idle"},"resource":{"host.name":"web-1"}}
          key: idle
        - value: >-
            {"time":"2026-01-01T12:02:10Z","name":"system.cpu.time","value":100,
            "attributes":{"state":"idle"},"resource":{"host.name":"web-1"}}
          key: idle
        - value: >-
            {"time":"2026-01-01T12:04:10Z","name":"system.cpu.time","value":100,
            "attributes":{"state":"idle"},"resource":{"host.name":"web-1"}}
          key: idle
    until: 2026-01-01T12:06:00Z
    expect:
      otel-host-alerts:
        - { alert: HostMemoryUnknown, fired_at: 2026-01-01T12:05:00Z }
  - name: a fall of iowait is no reset, and an SDK's system metrics are no host
    records:
      otlp_metrics:
        - value: >-
            {"time":"2026-01-01T12:00:10Z","name":"system.cpu.time","value":100,
            "attributes":{"state":"idle"},"resource":{"host.name":"web-1"}}
          key: idle
        - value: >-
            {"time":"2026-01-01T12:00:10Z","name":"system.cpu.time","value":50,
            "attributes":{"state":"user"},"resource":{"host.name":"web-1"}}
          key: user
        - value: >-
            {"time":"2026-01-01T12:00:10Z","name":"system.cpu.time","value":5000,
            "attributes":{"state":"wait"},"resource":{"host.name":"web-1"}}
          key: wait
        - value: >-
            {"time":"2026-01-01T12:00:40Z","name":"system.cpu.time","value":127,
            "attributes":{"state":"idle"},"resource":{"host.name":"web-1"}}
          key: idle
        - value: >-
            {"time":"2026-01-01T12:00:40Z","name":"system.cpu.time","value":53,
            "attributes":{"state":"user"},"resource":{"host.name":"web-1"}}
          key: user
        - value: >-
            {"time":"2026-01-01T12:00:40Z","name":"system.cpu.time","value":4999.99,
            "attributes":{"state":"wait"},"resource":{"host.name":"web-1"}}
          key: wait
        - value: >-
            {"time":"2026-01-01T12:00:40Z","name":"system.cpu.time","value":7,
            "attributes":{"state":"idle"},"resource":{"telemetry.sdk.language":"python"}}
          key: python
    until: 2026-01-01T12:01:00Z
    expect:
      otel-hosts:
        - { host: web-1, cpu_ratio: 0.1 }
  - name: disks and network
    records:
      otlp_metrics:
        - value: >-
            {"time":"2026-01-01T12:00:10Z","name":"system.disk.io","value":30000,
            "attributes":{"device":"sda","direction":"write"},"resource":{"host.name":"web-1"}}
          key: write
        - value: >-
            {"time":"2026-01-01T12:00:10Z","name":"system.network.io","value":6000,
            "attributes":{"device":"eth0","direction":"receive"},"resource":{"host.name":"web-1"}}
          key: receive
        - value: >-
            {"time":"2026-01-01T12:00:40Z","name":"system.disk.io","value":60000,
            "attributes":{"device":"sda","direction":"write"},"resource":{"host.name":"web-1"}}
          key: write
        - value: >-
            {"time":"2026-01-01T12:00:40Z","name":"system.network.io","value":12000,
            "attributes":{"device":"eth0","direction":"receive"},"resource":{"host.name":"web-1"}}
          key: receive
    until: 2026-01-01T12:01:00Z
    expect:
      otel-disks:
        - { host: web-1, device: sda, written_bytes_per_second: 1000 }
      otel-network:
        - { host: web-1, device: eth0, received_bytes_per_second: 200 }
