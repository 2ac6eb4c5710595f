files: [../backups.yaml]
tests:
  - name: a failed backup does not count
    records:
      backup-reports:
        - { timestamp: 2026-01-01T02:30:00Z, value: '{"database":"shop","ok":true}' }
        - { timestamp: 2026-01-02T02:30:00Z, value: '{"database":"shop","ok":false}' }
    until: 2026-01-02T12:00:00Z
    expect:
      backups:
        - { window_start: 2026-01-01T02:00:00Z, backups: 1 }
      backup-alerts:
        # 26 hours after the window of the last good backup.
        - { alert: NoBackup, labels: { team: db }, fired_at: 2026-01-02T05:00:00Z }
