files: [../services.yaml]
tests:
  - name: a failing route pages, and a span that is sent twice counts once
    records:
      otlp_spans:
        - value: >-
            {"time":"2026-01-01T12:00:10Z","service":"checkout","name":"POST /pay","kind":"server",
            "status":"error","duration_ms":40,"trace_id":"01","span_id":"01"}
        - value: >-
            {"time":"2026-01-01T12:00:10Z","service":"checkout","name":"POST /pay","kind":"server",
            "status":"error","duration_ms":40,"trace_id":"02","span_id":"01"}
        - value: >-
            {"time":"2026-01-01T12:00:10Z","service":"checkout","name":"POST /pay","kind":"server",
            "status":"error","duration_ms":40,"trace_id":"03","span_id":"01"}
        - value: >-
            {"time":"2026-01-01T12:00:10Z","service":"checkout","name":"POST /pay","kind":"server",
            "status":"error","duration_ms":40,"trace_id":"04","span_id":"01"}
        - value: >-
            {"time":"2026-01-01T12:00:10Z","service":"checkout","name":"POST /pay","kind":"server",
            "status":"error","duration_ms":40,"trace_id":"05","span_id":"01"}
        - value: >-
            {"time":"2026-01-01T12:00:10Z","service":"checkout","name":"POST /pay","kind":"server",
            "status":"error","duration_ms":40,"trace_id":"05","span_id":"01"}
        - value: >-
            {"time":"2026-01-01T12:00:10Z","service":"checkout","name":"GET /cart","kind":"server",
            "status":"unset","duration_ms":40,"trace_id":"06","span_id":"01"}
    until: 2026-01-01T12:02:00Z
    expect:
      otel-services:
        - { service: checkout, requests: 6, errors: 5 }
      otel-route-alerts:
        - { alert: RouteFails, labels: { service: checkout, route: POST /pay }, fired_at: 2026-01-01T12:01:00Z }
  - name: one failure in a quiet night pages nobody
    records:
      otlp_spans:
        - value: >-
            {"time":"2026-01-01T01:00:10Z","service":"checkout","name":"POST /pay","kind":"server",
            "status":"error","duration_ms":40,"trace_id":"01","span_id":"01"}
    until: 2026-01-01T06:00:00Z
    expect:
      otel-route-alerts: []
