files: [../http-services.yaml]
tests:
  - name: a quarter of the requests fail, and then the service stops reporting
    records:
      metrics:
        - value: >-
            {"time":"2026-01-01T12:00:30Z","service":"cart","name":"http.server.request.duration",
            "type":"histogram","temporality":"delta","unit":"s","count":90,"bounds":[0.25,0.5],
            "bucket_counts":[60,30,0],"attributes":{"http.response.status_code":200}}
        - value: >-
            {"time":"2026-01-01T12:00:30Z","service":"cart","name":"http.server.request.duration",
            "type":"histogram","temporality":"delta","unit":"s","count":30,"bounds":[0.25,0.5],
            "bucket_counts":[0,30,0],"attributes":{"http.response.status_code":503}}
    until: 2026-01-01T12:07:00Z
    expect:
      http-services:
        - { requests: 120, per_second: 2, error_rate: 0.25, p50_ms: 250, within_250ms: 0.5 }
      http-burn-alerts:
        - { alert: ErrorBudgetBurning, value: 250, fired_at: 2026-01-01T12:01:00Z }
      http-alerts:
        # One bad minute is too short for HighErrorRate.
        - { alert: ServiceSilent, labels: { service: cart }, fired_at: 2026-01-01T12:06:00Z }
