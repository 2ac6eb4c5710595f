files: [../request-health.yaml]
tests:
  - name: the second window has both requests
    records:
      requests:
        - value: '{"service":"cart","status":200,"duration_ms":20}'
          timestamp: 2026-01-01T12:00:05Z
        - value: '{"service":"cart","status":503,"duration_ms":80}'
          timestamp: 2026-01-01T12:00:15Z
    until: 2026-01-01T12:00:20Z
    expect:
      request-health:
        - { window_end: 2026-01-01T12:00:10Z, requests: 1, error_rate: 0, mean_ms: 20 }
        - { window_end: 2026-01-01T12:00:20Z, requests: 2, error_rate: 0.5, mean_ms: 50 }
