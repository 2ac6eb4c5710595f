files: [../card-velocity.yaml]
tests:
  - name: c-3 pays 20 five times in 80 seconds
    records:
      card-events:
        - file: ../data/card-events.jsonl
    until: 2026-01-01T14:00:00Z
    expect:
      card-velocity:
        - { card: c-3, amount: 100, since: 2026-01-01T12:10:00Z }
