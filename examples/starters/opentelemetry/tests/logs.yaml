files: [../logs.yaml]
tests:
  - name: a batch of the Kafka exporter has a row for each log record
    records:
      otlp_logs:
        - value: >-
            {"resourceLogs":[{
            "resource":{"attributes":[{"key":"service.name","value":{"stringValue":"checkout"}}]},
            "scopeLogs":[{"logRecords":[
            {"timeUnixNano":"1767268803000000000","severityNumber":9,"body":{"stringValue":"paid"}},
            {"timeUnixNano":"1767268804000000000","severityNumber":17,"body":{"stringValue":"timeout"}}]}]}]}
    until: 2026-01-01T12:05:00Z
    expect:
      otel-logs:
        - { service: checkout, logs: 2, errors: 1 }
      otel-log-alerts: []
