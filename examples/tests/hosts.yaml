files: [../hosts.yaml]
tests:
  - name: a host is short of memory, and falls silent
    records:
      samples:
        - value: >-
            {"time":"2026-01-01T12:00:10Z","service":"node","name":"node_exporter_build_info",
            "value":1,"attributes":{"instance":"web-1"}}
        - value: >-
            {"time":"2026-01-01T12:00:10Z","service":"node","name":"node_memory_MemTotal_bytes",
            "value":1600,"attributes":{"instance":"web-1"}}
        - value: >-
            {"time":"2026-01-01T12:00:10Z","service":"node",
            "name":"node_memory_MemAvailable_bytes","value":100,"attributes":{"instance":"web-1"}}
        - value: >-
            {"time":"2026-01-01T12:00:10Z","service":"node","name":"node_cpu_seconds_total",
            "value":50,"attributes":{"instance":"web-1","mode":"idle"}}
          key: cpu-0-idle
    until: 2026-01-01T12:05:00Z
    expect:
      hosts:
        - { window_end: 2026-01-01T12:01:00Z, host: web-1, up: 1 }
        - { window_end: 2026-01-01T12:02:00Z, host: web-1, up: 1 }
      hosts-alerts:
        - { alert: HostSilent, labels: { host: web-1 }, fired_at: 2026-01-01T12:04:00Z }
      host-usage-alerts:
        # The samples are in five windows.
        - { alert: HostMemoryLow, value: 0.9375, fired_at: 2026-01-01T12:05:00Z }
