files: [../error-budget.yaml]
tests:
  - name: checkout pages once it has had 100 requests
    records:
      requests:
        # The sample has 29 good requests to catalog, and 11 to checkout, of which 3 fail.
        - { timestamp: 2026-01-01T12:00:00Z, file: ../data/requests.jsonl }
        - { timestamp: 2026-01-01T12:00:10Z, file: ../data/requests.jsonl }
        - { timestamp: 2026-01-01T12:00:20Z, file: ../data/requests.jsonl }
        - { timestamp: 2026-01-01T12:00:30Z, file: ../data/requests.jsonl }
        - { timestamp: 2026-01-01T12:00:40Z, file: ../data/requests.jsonl }
        - { timestamp: 2026-01-01T12:00:50Z, file: ../data/requests.jsonl }
        - { timestamp: 2026-01-01T12:01:00Z, file: ../data/requests.jsonl }
        - { timestamp: 2026-01-01T12:01:10Z, file: ../data/requests.jsonl }
        - { timestamp: 2026-01-01T12:01:20Z, file: ../data/requests.jsonl }
        - { timestamp: 2026-01-01T12:01:30Z, file: ../data/requests.jsonl }
    until: 2026-01-01T12:03:00Z
    expect:
      error-budget:
        - { service: catalog, requests_1h: 174, burn_1h: 0 }
        - { service: catalog, requests_1h: 290, burn_1h: 0 }
        - { service: checkout, requests_1h: 66 }
        - { service: checkout, requests_1h: 110 }
      error-budget-alerts:
        - { alert: FastBurn, labels: { service: checkout }, fired_at: 2026-01-01T12:02:00Z }
