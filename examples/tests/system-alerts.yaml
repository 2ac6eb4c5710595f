files: [../request-health.yaml, ../system-alerts.yaml]
tests:
  - name: a request fails slowly, and no other follows
    records:
      requests:
        - value: '{"service":"cart","status":504,"duration_ms":3000}'
          timestamp: 2026-01-01T12:00:05Z
    until: 2026-01-01T12:03:00Z
    expect:
      system-alerts:
        - { alert: ServiceFails, fired_at: 2026-01-01T12:00:10Z }
        - { alert: ServiceSlow, fired_at: 2026-01-01T12:01:00Z }
        - { alert: ServiceSilent, fired_at: 2026-01-01T12:02:00Z }
