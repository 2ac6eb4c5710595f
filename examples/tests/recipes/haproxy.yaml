files: [../../recipes/haproxy.yaml]
tests:
  - name: requests without a response fail, and stay out of the mean
    records:
      haproxy-log:
        - file: ../../data/haproxy.log
    until: 2026-01-01T12:02:00Z
    expect:
      haproxy-requests:
        - { backend: shop, requests: 2, failed: 0, mean_response_ms: 15 }
        - { backend: pay, requests: 1, failed: 0, mean_response_ms: 104 }
        - { backend: pay, requests: 3, failed: 2, mean_response_ms: 96 }
      haproxy-alerts:
        - { alert: BackendFailing, labels: { backend: pay }, fired_at: 2026-01-01T12:02:00Z }
