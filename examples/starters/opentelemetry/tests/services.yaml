files: [../services.yaml]
tests:
  - name: a failing route pages, and a span that is sent twice counts once
    records:
      otlp_spans:
        - value: >-
            {"time":"2026-01-01T12:00:10Z","service":"checkout","name":"POST /pay","kind":"server",
            "status":"error","duration_ms":40,"trace_id":"01","span_id":"01","attributes":{}}
        - value: >-
            {"time":"2026-01-01T12:00:10Z","service":"checkout","name":"POST /pay","kind":"server",
            "status":"error","duration_ms":40,"trace_id":"02","span_id":"01","attributes":{}}
        - value: >-
            {"time":"2026-01-01T12:00:10Z","service":"checkout","name":"POST /pay","kind":"server",
            "status":"error","duration_ms":40,"trace_id":"03","span_id":"01","attributes":{}}
        - value: >-
            {"time":"2026-01-01T12:00:10Z","service":"checkout","name":"POST /pay","kind":"server",
            "status":"error","duration_ms":40,"trace_id":"04","span_id":"01","attributes":{}}
        - value: >-
            {"time":"2026-01-01T12:00:10Z","service":"checkout","name":"POST /pay","kind":"server",
            "status":"error","duration_ms":40,"trace_id":"05","span_id":"01","attributes":{}}
        - value: >-
            {"time":"2026-01-01T12:00:10Z","service":"checkout","name":"POST /pay","kind":"server",
            "status":"error","duration_ms":40,"trace_id":"05","span_id":"01","attributes":{}}
        - value: >-
            {"time":"2026-01-01T12:00:10Z","service":"checkout","name":"GET /cart","kind":"server",
            "status":"unset","duration_ms":40,"trace_id":"06","span_id":"01","attributes":{}}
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
            "status":"error","duration_ms":40,"trace_id":"01","span_id":"01","attributes":{}}
    until: 2026-01-01T06:00:00Z
    expect:
      otel-route-alerts: []
  - name: a path that matches no route is no route
    records:
      otlp_spans:
        - value: >-
            {"time":"2026-01-01T12:00:10Z","service":"checkout","name":"GET /.env","kind":"server",
            "status":"unset","duration_ms":40,"trace_id":"01","span_id":"01",
            "attributes":{"http.status_code":404}}
        - value: >-
            {"time":"2026-01-01T12:00:10Z","service":"checkout","name":"PUT /cart/7","kind":"server",
            "status":"unset","duration_ms":40,"trace_id":"02","span_id":"01",
            "attributes":{"http.response.status_code":405}}
        - value: >-
            {"time":"2026-01-01T12:00:10Z","service":"checkout","name":"GET /cart/<id>","kind":"server",
            "status":"unset","duration_ms":40,"trace_id":"03","span_id":"01",
            "attributes":{"http.status_code":404,"http.route":"/cart/<id>"}}
    until: 2026-01-01T12:02:00Z
    expect:
      otel-services:
        - { requests: 3 }
      otel-routes:
        - { route: GET /cart/<id>, requests: 1 }
  - name: a steady service that stops pages
    records:
      otlp_spans:
        - file: steady.jsonl
    until: 2026-01-01T15:00:00Z
    expect:
      otel-activity-alerts:
        - { alert: ServiceSilent, fired_at: 2026-01-01T12:35:00Z, resolved_at: null }
