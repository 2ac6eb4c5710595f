files: [../sensors.yaml]
tests:
  - name: a silent minute has a result too
    records:
      measurements:
        - value: '{"time":"2026-01-01T12:00:10Z","sensor":"hall-3","celsius":22}'
        - value: '{"time":"2026-01-01T12:00:40Z","sensor":"hall-3","celsius":21}'
        - value: '{"time":"2026-01-01T12:02:10Z","sensor":"hall-3","celsius":19}'
    until: 2026-01-01T12:03:00Z
    expect:
      sensors:
        - { window_start: 2026-01-01T12:00:00Z, measurements: 2, celsius: 21.5, last: 21, weighted: 21.6 }
        - { window_start: 2026-01-01T12:01:00Z, measurements: 0, celsius: null, current: 21 }
        - { window_start: 2026-01-01T12:02:00Z, measurements: 1, celsius: 19 }
      sensor-readings:
        - { sensor: hall-3, celsius: 19 }
