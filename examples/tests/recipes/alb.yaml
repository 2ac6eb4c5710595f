files: [../../recipes/alb.yaml]
tests:
  - name: a request finds no target, and a probe does not count
    records:
      alb-log:
        - file: ../../data/alb.log
    until: 2026-01-01T12:10:00Z
    expect:
      alb-requests:
        - { host: shop.example, requests: 2, failed: 0, slowest_seconds: 0.25 }
        - { host: pay.example, requests: 2, failed: 1, slowest_seconds: 0.096 }
      alb-alerts:
        - { alert: TargetsFailing, labels: { host: pay.example }, fired_at: 2026-01-01T12:10:00Z }
