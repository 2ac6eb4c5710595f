files: [../page-views.yaml, ../visitor-alerts.yaml]
tests:
  - name: a page has no views for seven minutes
    records:
      views:
        # 1767268800000 is 2026-01-01T12:00:00Z.
        - value: '{"viewed_at":1767268801000,"page":"/shoes","seconds":4,"bot":false}'
        - value: '{"viewed_at":1767269221000,"page":"/shoes","seconds":9}'
    until: 2026-01-01T12:10:00Z
    expect:
      visitor-alerts:
        - { alert: PageDeserted, fired_at: 2026-01-01T12:05:10Z, resolved_at: 2026-01-01T12:07:10Z }
