files: [../orders-per-minute.yaml]
tests:
  - name: only paid orders count, by country
    records:
      orders:
        - value: >-
            {"order_time":"2026-01-01T12:00:10Z","shop":"elm","status":"paid","amount":19.90,
            "customer":{"country":"NL"}}
        - value: >-
            {"order_time":"2026-01-01T12:00:20Z","shop":"elm","status":"paid","amount":10.10,
            "customer":{"country":"NL"}}
        - value: >-
            {"order_time":"2026-01-01T12:00:30Z","shop":"elm","status":"open","amount":99,
            "customer":{"country":"NL"}}
        - value: >-
            {"order_time":"2026-01-01T12:00:40Z","shop":"elm","status":"paid","amount":5,
            "customer":{"country":"SE"}}
    until: 2026-01-01T12:01:00Z
    expect:
      orders-per-minute:
        - { shop: elm, country: NL, orders: 2, revenue: 30, mean_amount: 15 }
        - { shop: elm, country: SE, orders: 1, revenue: 5, mean_amount: 5 }
