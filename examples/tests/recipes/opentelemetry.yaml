files: [../../recipes/opentelemetry.yaml]
tests:
  - name: the logs of one batch fall into two minutes
    records:
      otlp-logs:
        - file: ../../data/otlp-logs.jsonl
    until: 2026-01-01T12:02:00Z
    expect:
      otlp-errors:
        - { service: search, logs: 1, errors: 0, failed_requests: 0 }
        - { service: checkout, logs: 3, errors: 0, failed_requests: 1 }
        - { service: checkout, logs: 2, errors: 2, failed_requests: 2 }
      otlp-alerts:
        - { alert: MostlyErrors, labels: { service: checkout }, fired_at: 2026-01-01T12:02:00Z }
