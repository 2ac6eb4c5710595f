files: [../../recipes/debezium.yaml]
tests:
  - name: orders of 19.90, 120.50, 4.99 and 2400 are created, and the first is deleted
    records:
      db.public.orders:
        - file: ../../data/debezium-orders.jsonl
    until: 2026-01-01T12:02:00Z
    expect:
      order-changes:
        - { shop: amber, created: 2, deleted: 1, revenue: 140.40, largest: 120.50 }
        - { window_start: 2026-01-01T12:00:00Z, shop: birch, created: 1, revenue: 4.99 }
        - { window_start: 2026-01-01T12:01:00Z, shop: birch, created: 1, revenue: 2400 }
      order-change-alerts:
        - { alert: LargeOrder, labels: { shop: birch }, fired_at: 2026-01-01T12:02:00Z }
