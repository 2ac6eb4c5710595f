files: [../payment-fraud.yaml]
tests:
  - name: two windows have both countries of a card
    records:
      payments:
        - value: >-
            {"time":"2026-01-01T12:00:30Z","card":"c-1","country":"SE","amount":60,
            "approved":true}
        - value: >-
            {"time":"2026-01-01T12:01:30Z","card":"c-2","country":"DE","amount":15,
            "approved":true}
        - value: >-
            {"time":"2026-01-01T12:08:30Z","card":"c-1","country":"US","amount":200,
            "approved":true}
    until: 2026-01-01T12:20:00Z
    expect:
      payment-fraud:
        - { window_end: 2026-01-01T12:09:00Z, card: c-1, countries: 2, amount: 260 }
        - { window_end: 2026-01-01T12:10:00Z, card: c-1, countries: 2, amount: 260 }
