files: [../../recipes/syslog.yaml]
tests:
  - name: three failures come from one subnet, despite an address in a user name
    records:
      auth-log:
        - file: ../../data/auth.log
    until: 2026-01-01T12:02:00Z
    expect:
      ssh-failures:
        - { subnet: "2001:db8:4:1::/64", failures: 1, hosts: 1 }
        - { subnet: 203.0.113.0/24, failures: 3, hosts: 2 }
      ssh-alerts:
        - { alert: PasswordGuessing, value: 3, fired_at: 2026-01-01T12:02:00Z }
