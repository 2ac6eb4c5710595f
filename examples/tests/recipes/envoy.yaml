files: [../../recipes/envoy.yaml]
tests:
  - name: two of three payments fail in the second minute
    records:
      envoy-access:
        - file: ../../data/envoy-access.log
    until: 2026-01-01T12:02:00Z
    expect:
      envoy-requests:
        - { authority: shop.example, requests: 2, failed: 0, slowest_upstream_ms: 12 }
        - { authority: pay.example, requests: 1, failed: 0, slowest_upstream_ms: 101 }
        - { authority: pay.example, requests: 3, failed: 2, slowest_upstream_ms: 96 }
      envoy-alerts:
        - alert: UpstreamFailing
          fired_at: 2026-01-01T12:02:00Z
          summary: 2 of 3 requests to pay.example failed
