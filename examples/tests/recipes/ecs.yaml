files: [../../recipes/ecs.yaml]
tests:
  - name: errors count with dotted and with nested names
    records:
      ecs-logs:
        - file: ../../data/ecs-logs.jsonl
    until: 2026-01-01T12:02:00Z
    expect:
      ecs-errors:
        - { window_start: 2026-01-01T12:00:00Z, service: cart, lines: 4, errors: 3, timeouts: 2 }
        - { window_start: 2026-01-01T12:00:00Z, service: search, lines: 1, errors: 0 }
        - { window_start: 2026-01-01T12:01:00Z, service: cart, lines: 1, errors: 0 }
      ecs-alerts:
        - { alert: ManyErrors, fired_at: 2026-01-01T12:01:00Z, resolved_at: 2026-01-01T12:02:00Z }
