files: [../shop-orders.yaml]
tests:
  - name: a shop without orders pages only while it is open
    records:
      orders:
        - value: '{"order_time":"2026-01-01T03:02:00Z","shop":"elm","status":"paid"}'
    until: 2026-01-01T23:00:00Z
    expect:
      shop-orders:
        - { window_start: 2026-01-01T03:00:00Z, shop: elm, orders: 1 }
      shop-hours-alerts:
        # 09:15 and 20:05 in Berlin.
        - { alert: NoOrders, fired_at: 2026-01-01T08:15:00Z, resolved_at: 2026-01-01T19:05:00Z }
