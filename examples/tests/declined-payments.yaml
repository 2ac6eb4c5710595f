files: [../declined-payments.yaml]
tests:
  - name: a page comes at once, and a ticket after five minutes
    records:
      payments:
        # The rules need 20 payments.
        - value: '{"time":"2026-01-01T12:00:00Z","country":"NL","approved":true}'
        - value: '{"time":"2026-01-01T12:00:01Z","country":"NL","approved":true}'
        - value: '{"time":"2026-01-01T12:00:02Z","country":"NL","approved":true}'
        - value: '{"time":"2026-01-01T12:00:03Z","country":"NL","approved":true}'
        - value: '{"time":"2026-01-01T12:00:04Z","country":"NL","approved":true}'
        - value: '{"time":"2026-01-01T12:00:05Z","country":"NL","approved":true}'
        - value: '{"time":"2026-01-01T12:00:06Z","country":"NL","approved":true}'
        - value: '{"time":"2026-01-01T12:00:07Z","country":"NL","approved":true}'
        - value: '{"time":"2026-01-01T12:00:08Z","country":"NL","approved":true}'
        - value: '{"time":"2026-01-01T12:00:09Z","country":"NL","approved":true}'
        - value: '{"time":"2026-01-01T12:00:10Z","country":"NL","approved":true}'
        - value: '{"time":"2026-01-01T12:00:11Z","country":"NL","approved":true}'
        - value: '{"time":"2026-01-01T12:00:12Z","country":"NL","approved":false}'
        - value: '{"time":"2026-01-01T12:00:13Z","country":"NL","approved":false}'
        - value: '{"time":"2026-01-01T12:00:14Z","country":"NL","approved":false}'
        - value: '{"time":"2026-01-01T12:00:15Z","country":"NL","approved":false}'
        - value: '{"time":"2026-01-01T12:00:16Z","country":"NL","approved":false}'
        - value: '{"time":"2026-01-01T12:00:17Z","country":"NL","approved":false}'
        - value: '{"time":"2026-01-01T12:00:18Z","country":"NL","approved":false}'
        - value: '{"time":"2026-01-01T12:00:19Z","country":"NL","approved":false}'
    until: 2026-01-01T12:05:00Z
    expect:
      declined-payments:
        - { window_end: 2026-01-01T12:01:00Z, payments: 20, declined_ratio: 0.4 }
        - { window_end: 2026-01-01T12:02:00Z, payments: 20, declined_ratio: 0.4 }
        - { window_end: 2026-01-01T12:03:00Z, payments: 20, declined_ratio: 0.4 }
        - { window_end: 2026-01-01T12:04:00Z, payments: 20, declined_ratio: 0.4 }
        - { window_end: 2026-01-01T12:05:00Z, payments: 20, declined_ratio: 0.4 }
      payment-alerts:
        - { alert: PaymentsDeclined, labels: { severity: page }, fired_at: 2026-01-01T12:01:00Z }
        - { alert: PaymentsDeclined, labels: { severity: ticket }, fired_at: 2026-01-01T12:05:00Z }
