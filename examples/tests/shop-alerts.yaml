files: [../orders-per-minute.yaml, ../shop-alerts.yaml]
tests:
  - name: revenue drops, and then orders stop
    records:
      orders:
        - value: >-
            {"order_time":"2026-01-01T12:00:10Z","shop":"elm","status":"paid","amount":50,
            "customer":{"country":"NL"}}
        - value: >-
            {"order_time":"2026-01-01T12:01:10Z","shop":"elm","status":"paid","amount":10,
            "customer":{"country":"NL"}}
    until: 2026-01-01T12:10:00Z
    expect:
      shop-alerts:
        - { alert: RevenueDropped, labels: { shop: elm }, fired_at: 2026-01-01T12:03:00Z }
        - { alert: OrdersStopped, labels: { shop: elm }, fired_at: 2026-01-01T12:07:00Z }
