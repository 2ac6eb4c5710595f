files: [../port-scan.yaml]
tests:
  - name: six ports are a scan, and five attempts at one port are not
    records:
      connections:
        - file: ../data/connections.jsonl
    until: 2026-01-01T12:30:00Z
    expect:
      port-scan:
        - { address: 203.0.113.9, user: backup, probes: 6, since: 2026-01-01T12:00:00Z }
      port-scan-alerts:
        - { alert: LoginAfterScan, summary: 203.0.113.9 logged in as backup after a port scan }
