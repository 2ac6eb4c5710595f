files: [../consumer-lag.yaml]
tests:
  - name: a group is behind for two minutes, and catches up
    records:
      __streamgauge_metrics:
        - value: >-
            {"time":"2026-01-01T12:00:15Z","name":"kafka_consumergroup_lag_sum","value":1500,
            "attributes":{"consumergroup":"billing","topic":"orders"}}
        - value: >-
            {"time":"2026-01-01T12:01:15Z","name":"kafka_consumergroup_lag_sum","value":1800,
            "attributes":{"consumergroup":"billing","topic":"orders"}}
        - value: >-
            {"time":"2026-01-01T12:02:15Z","name":"kafka_consumergroup_lag_sum","value":20,
            "attributes":{"consumergroup":"billing","topic":"orders"}}
    until: 2026-01-01T12:03:00Z
    expect:
      consumer-lag:
        - { window_start: 2026-01-01T12:00:00Z, consumer: billing, lag: 1500 }
        - { window_start: 2026-01-01T12:01:00Z, consumer: billing, lag: 1800 }
        - { window_start: 2026-01-01T12:02:00Z, consumer: billing, lag: 20 }
      lag-alerts:
        - { alert: ConsumerLag, fired_at: 2026-01-01T12:02:00Z, resolved_at: 2026-01-01T12:03:00Z }
