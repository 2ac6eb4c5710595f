files: [../visitor-sessions.yaml]
tests:
  - name: a pause of 40 seconds ends a visit, and a single page is none
    records:
      views:
        # 1767268800000 is 2026-01-01T12:00:00Z.
        - value: '{"viewed_at":1767268800000,"visitor":"v1","page":"/","bot":false}'
        - value: '{"viewed_at":1767268820000,"visitor":"v1","page":"/shoes","added":59.90}'
        - value: '{"viewed_at":1767268840000,"visitor":"v1","page":"/hats","added":20}'
        - value: '{"viewed_at":1767268880000,"visitor":"v1","page":"/sale"}'
    until: 2026-01-01T12:05:00Z
    expect:
      visitor-sessions:
        - { visitor: v1, pages: 3, entered_at: /, left_at: /hats, articles: 2, basket: 79.90 }
