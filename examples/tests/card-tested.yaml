files: [../card-tested.yaml]
tests:
  - name: c-1 pays 600 and 800 abroad, and the owner of c-2 confirms
    records:
      card-events:
        - file: ../data/card-events.jsonl
    until: 2026-01-01T14:00:00Z
    expect:
      card-tested:
        - { card: c-1, tested: 1, stolen: 1400, times: 2 }
