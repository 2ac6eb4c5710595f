files: [../impossible-travel.yaml]
tests:
  - name: Amsterdam to Utrecht is possible, and on to New York is not
    records:
      card-events:
        - file: ../data/card-events.jsonl
    until: 2026-01-01T14:00:00Z
    expect:
      impossible-travel:
        - { card: c-4, left: NL, reached: US, minutes: 30 }
