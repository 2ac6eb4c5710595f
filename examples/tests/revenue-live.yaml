files: [../revenue-live.yaml]
tests:
  - name: only paid orders count, every five seconds
    records:
      orders:
        - value: '{"order_time":"2026-01-01T12:00:01Z","shop":"elm","status":"paid","amount":20}'
        - value: '{"order_time":"2026-01-01T12:00:04Z","shop":"elm","status":"paid","amount":10}'
        - value: '{"order_time":"2026-01-01T12:00:05Z","shop":"elm","status":"paid","amount":5}'
        - value: '{"order_time":"2026-01-01T12:00:06Z","shop":"elm","status":"open","amount":99}'
    until: 2026-01-01T12:01:00Z
    expect:
      revenue-live:
        - { window_start: 2026-01-01T12:00:00Z, orders: 2, revenue: 30 }
        - { window_start: 2026-01-01T12:00:05Z, orders: 1, revenue: 5 }
