files: [../page-views.yaml]
tests:
  - name: bots do not count
    records:
      views:
        # 1767268800000 is 2026-01-01T12:00:00Z.
        - value: '{"viewed_at":1767268801000,"page":"/shoes","seconds":4,"bot":false}'
        - value: '{"viewed_at":1767268802000,"page":"/shoes","seconds":90,"bot":true}'
        - value: '{"viewed_at":1767268809000,"page":"/shoes","seconds":11}'
    until: 2026-01-01T12:01:00Z
    expect:
      page-views:
        - { window_start: 2026-01-01T12:00:00Z, views: 2, mean_seconds: 7.5, longest_seconds: 11 }
