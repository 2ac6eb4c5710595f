files: [../dead-letters.yaml]
tests:
  - name: the counter of a dead-letter topic goes from 4 to 7
    records:
      __streamgauge_metrics:
        - value: >-
            {"time":"2026-01-01T12:00:15Z","start_time":"2026-01-01T08:00:00Z","value":4,
            "name":"kafka_server_brokertopicmetrics_messagesin_total",
            "attributes":{"topic":"dlq.orders"}}
          key: series-1
        - value: >-
            {"time":"2026-01-01T12:00:30Z","start_time":"2026-01-01T08:00:00Z","value":7,
            "name":"kafka_server_brokertopicmetrics_messagesin_total",
            "attributes":{"topic":"dlq.orders"}}
          key: series-1
    until: 2026-01-01T12:05:00Z
    expect:
      dead-letters:
        - { window_start: 2026-01-01T12:00:00Z, topic: dlq.orders, letters: 3 }
      dead-letter-alerts:
        - { alert: DeadLetters, fired_at: 2026-01-01T12:01:00Z, resolved_at: null }
