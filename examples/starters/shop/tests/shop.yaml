files: [../visitors.yaml, ../orders.yaml]
tests:
  - name: failed payments page, and an order that is sent twice counts once
    records:
      views:
        - value: '{"time":"2026-01-01T12:00:03Z","visitor":"v17","page":"/"}'
        - value: '{"time":"2026-01-01T12:00:05Z","visitor":"v17","page":"/shoes"}'
      orders:
        - value: '{"time":"2026-01-01T12:00:10Z","id":"A-1","country":"NL","amount":20,"status":"paid"}'
        - value: '{"time":"2026-01-01T12:00:10Z","id":"A-1","country":"NL","amount":20,"status":"paid"}'
        - value: '{"time":"2026-01-01T12:00:10Z","id":"A-2","country":"NL","amount":20,"status":"failed"}'
        - value: '{"time":"2026-01-01T12:00:10Z","id":"A-3","country":"NL","amount":20,"status":"failed"}'
        - value: '{"time":"2026-01-01T12:00:10Z","id":"A-4","country":"NL","amount":20,"status":"failed"}'
        - value: '{"time":"2026-01-01T12:00:10Z","id":"A-5","country":"NL","amount":20,"status":"failed"}'
        - value: '{"time":"2026-01-01T12:00:10Z","id":"A-6","country":"NL","amount":20,"status":"failed"}'
    until: 2026-01-01T12:02:00Z
    expect:
      shop-visitors:
        - { views: 2, visitors: 1 }
      shop-sales:
        - { country: NL, orders: 1, failed: 5, revenue: 20 }
      shop-sales-alerts:
        - { alert: PaymentsFail, labels: { country: NL }, fired_at: 2026-01-01T12:01:00Z }
  - name: a quiet night pages nobody
    records:
      views:
        - value: '{"time":"2026-01-01T01:00:03Z","visitor":"v17","page":"/"}'
      orders:
        - value: '{"time":"2026-01-01T01:00:10Z","id":"A-1","country":"NL","amount":20,"status":"failed"}'
    until: 2026-01-01T06:00:00Z
    expect:
      shop-sales-alerts: []
      shop-activity-alerts: []
  - name: steady views that stop page, and half a day without one raises a ticket
    records:
      views:
        - { file: steady.jsonl }
    until: 2026-01-02T02:00:00Z
    expect:
      shop-activity-alerts:
        - { alert: ShopSilent, labels: { severity: page }, fired_at: 2026-01-01T12:35:00Z }
        - { alert: ShopSilent, labels: { severity: ticket }, fired_at: 2026-01-02T00:59:00Z }
