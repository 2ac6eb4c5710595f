files: [../orders-last-week.yaml]
tests:
  - name: birch falls from 20 orders to one, and amber is too small to alert
    records:
      orders:
        # The sample has 8 paid orders of amber, 10 of birch and 6 of cedar, on 1 January.
        - file: ../data/orders.jsonl
        - file: ../data/orders.jsonl
        - value: '{"order_time":"2026-01-08T12:30:00Z","shop":"amber","status":"paid"}'
        - value: '{"order_time":"2026-01-08T12:30:00Z","shop":"birch","status":"paid"}'
    until: 2026-01-08T14:00:00Z
    expect:
      orders-last-week:
        - { shop: amber, orders: 16, last_week: null }
        - { shop: birch, orders: 20, last_week: null }
        - { shop: cedar, orders: 12, last_week: null }
        - { shop: amber, orders: 1, last_week: 16 }
        - { shop: birch, orders: 1, last_week: 20 }
      last-week-alerts:
        - { alert: OrdersHalved, labels: { shop: birch }, fired_at: 2026-01-08T13:00:00Z }
