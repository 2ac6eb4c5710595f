files: [../../recipes/telegraf.yaml]
tests:
  - name: db1 is saturated in the second minute
    records:
      telegraf:
        - file: ../../data/telegraf.txt
    until: 2026-01-01T12:02:00Z
    expect:
      host-cpu:
        - { window_start: 2026-01-01T12:00:00Z, host: web1, samples: 2, busy_percent: 15 }
        - { window_start: 2026-01-01T12:00:00Z, host: db1, samples: 2, busy_percent: 65 }
        - { window_start: 2026-01-01T12:01:00Z, host: web1, samples: 1, busy_percent: 10 }
        - { window_start: 2026-01-01T12:01:00Z, host: db1, samples: 2, busy_percent: 97 }
      host-alerts:
        - { alert: CpuSaturated, labels: { host: db1 }, fired_at: 2026-01-01T12:02:00Z }
