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
            {"time":"2026-01-01T12:00:10Z","name":"system.memory.usage","value":300,
            "attributes":{"state":"used"},"resource":{"host.name":"web-1"}}
        - value: >-
            {"time":"2026-01-01T12:00:10Z","name":"system.memory.usage","value":100,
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
