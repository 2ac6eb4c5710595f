files: [../../recipes/nginx.yaml]
tests:
  - name: the cart fails in the second minute, and a TLS handshake has no path
    records:
      nginx-access:
        - file: ../../data/nginx-access.log
    until: 2026-01-01T12:02:00Z
    expect:
      nginx-requests:
        - { path: /shoes, requests: 2, failed: 0, bytes: 5120, slowest_seconds: 0.012 }
        - { path: null, requests: 1, failed: 0, bytes: 157 }
        - { path: /cart, requests: 1, failed: 0, bytes: 87, slowest_seconds: 0.048 }
        - { path: /cart, requests: 3, failed: 2, bytes: 411, slowest_seconds: 30.001 }
      nginx-alerts:
        - { alert: ServerErrors, labels: { path: /cart }, fired_at: 2026-01-01T12:02:00Z }
