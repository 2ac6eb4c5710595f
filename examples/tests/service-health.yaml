files: [../service-health.yaml]
tests:
  - name: one of five requests fails, and a client span is no request
    records:
      spans:
        - value: >-
            {"time":"2026-01-01T12:00:00Z","service":"cart","kind":"server","status":"unset",
            "duration_ms":40}
        - value: >-
            {"time":"2026-01-01T12:00:01Z","service":"cart","kind":"server","status":"unset",
            "duration_ms":40}
        - value: >-
            {"time":"2026-01-01T12:00:02Z","service":"cart","kind":"server","status":"unset",
            "duration_ms":40}
        - value: >-
            {"time":"2026-01-01T12:00:03Z","service":"cart","kind":"consumer","status":"ok",
            "duration_ms":40}
        - value: >-
            {"time":"2026-01-01T12:00:04Z","service":"cart","kind":"client","status":"error",
            "duration_ms":40}
        - value: >-
            {"time":"2026-01-01T12:00:05Z","service":"cart","kind":"server","status":"error",
            "duration_ms":40}
    until: 2026-01-01T12:01:00Z
    expect:
      service-health:
        - { service: cart, requests: 5, errors: 1, error_rate: 0.2 }
      service-alerts:
        - alert: HighErrorRate
          fired_at: 2026-01-01T12:01:00Z
          summary: 1 of 5 requests to cart failed
