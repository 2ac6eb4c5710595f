files: [../energy-per-hour.yaml]
tests:
  - name: an estimated reading does not count
    records:
      readings:
        - file: ../data/readings.csv
    until: 2026-01-01T14:00:00Z
    expect:
      energy-per-hour:
        - { window_start: 2026-01-01T12:00:00Z, site: Office, readings: 2, kwh: 0.3 }
        - { window_start: 2026-01-01T12:00:00Z, site: "Mill; east wing", kwh: 7.125 }
        - { window_start: 2026-01-01T13:00:00Z, site: Office, readings: 1, kwh: 0.4 }
