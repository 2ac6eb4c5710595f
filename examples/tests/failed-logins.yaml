files: [../failed-logins.yaml]
tests:
  - name: one address fails 5, 6 and 3 times in three minutes
    records:
      logins:
        - file: ../data/logins.jsonl
    until: 2026-01-01T12:10:00Z
    expect:
      failed-logins:
        - { window_end: 2026-01-01T12:02:00Z, address: 203.0.113.9, failed: 11, users: 3 }
        - { window_end: 2026-01-01T12:03:00Z, address: 203.0.113.9, failed: 14, users: 3 }
        - { window_end: 2026-01-01T12:04:00Z, address: 203.0.113.9, failed: 14, users: 3 }
        - { window_end: 2026-01-01T12:05:00Z, address: 203.0.113.9, failed: 14, users: 3 }
