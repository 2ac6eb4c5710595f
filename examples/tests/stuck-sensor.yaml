files: [../stuck-sensor.yaml]
tests:
  - name: hall-3 repeats 21.4, and another value interrupts hall-4
    records:
      temperatures:
        - file: ../data/readings.jsonl
    until: 2026-01-01T12:10:00Z
    expect:
      stuck-sensor:
        - { sensor: hall-3, celsius: 21.4, since: 2026-01-01T12:02:00Z }
