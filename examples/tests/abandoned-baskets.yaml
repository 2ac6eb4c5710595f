files: [../abandoned-baskets.yaml]
tests:
  - name: the boots are bought, and the scarf is not
    records:
      clicks:
        - file: ../data/clicks.jsonl
      purchases:
        - file: ../data/purchases.jsonl
    until: 2026-01-01T13:00:00Z
    expect:
      abandoned-baskets:
        - { user: u2, article: scarf, since: 2026-01-01T12:05:00Z }
