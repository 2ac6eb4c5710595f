files: [../services.yaml]
tests:
  - name: a quarter of the requests between two scrapes fail
    records:
      samples:
        - value: >-
            {"time":"2026-01-01T12:00:10Z","service":"cart","value":100,"resource":{},
            "name":"http_server_request_duration_seconds_bucket",
            "attributes":{"http_response_status_code":"200","le":"0.5"}}
        - value: >-
            {"time":"2026-01-01T12:00:10Z","service":"cart","value":100,"resource":{},
            "name":"http_server_request_duration_seconds_bucket",
            "attributes":{"http_response_status_code":"200","le":"+Inf"}}
        - value: >-
            {"time":"2026-01-01T12:00:10Z","service":"cart","value":2,"resource":{},
            "name":"http_server_request_duration_seconds_bucket",
            "attributes":{"http_response_status_code":"503","le":"0.5"}}
        - value: >-
            {"time":"2026-01-01T12:00:10Z","service":"cart","value":2,"resource":{},
            "name":"http_server_request_duration_seconds_bucket",
            "attributes":{"http_response_status_code":"503","le":"+Inf"}}
        - value: >-
            {"time":"2026-01-01T12:00:40Z","service":"cart","value":130,"resource":{},
            "name":"http_server_request_duration_seconds_bucket",
            "attributes":{"http_response_status_code":"200","le":"0.5"}}
        - value: >-
            {"time":"2026-01-01T12:00:40Z","service":"cart","value":130,"resource":{},
            "name":"http_server_request_duration_seconds_bucket",
            "attributes":{"http_response_status_code":"200","le":"+Inf"}}
        - value: >-
            {"time":"2026-01-01T12:00:40Z","service":"cart","value":12,"resource":{},
            "name":"http_server_request_duration_seconds_bucket",
            "attributes":{"http_response_status_code":"503","le":"0.5"}}
        - value: >-
            {"time":"2026-01-01T12:00:40Z","service":"cart","value":12,"resource":{},
            "name":"http_server_request_duration_seconds_bucket",
            "attributes":{"http_response_status_code":"503","le":"+Inf"}}
    until: 2026-01-01T12:02:00Z
    expect:
      service-requests:
        - { service: cart, requests: 40, errors: 10, p50_ms: 250 }
      service-request-alerts:
        - { alert: ServiceFails, labels: { service: cart }, fired_at: 2026-01-01T12:01:00Z }
  - name: Node and Python have other names and units, and each bucket has its own key
    records:
      samples:
        - value: >-
            {"time":"2026-01-01T12:00:10Z","service":"node","value":2,"resource":{},
            "name":"http_server_request_duration_bucket",
            "attributes":{"http_response_status_code":"500","le":"0.5"}}
          key: le=0.5
        - value: >-
            {"time":"2026-01-01T12:00:10Z","service":"node","value":2,"resource":{},
            "name":"http_server_request_duration_bucket",
            "attributes":{"http_response_status_code":"500","le":"+Inf"}}
          key: le=+Inf
        - value: >-
            {"time":"2026-01-01T12:00:10Z","service":"python","value":2,"resource":{},
            "name":"http_server_duration_milliseconds_bucket",
            "attributes":{"http_status_code":"500","le":"500"}}
          key: le=500
        - value: >-
            {"time":"2026-01-01T12:00:10Z","service":"python","value":2,"resource":{},
            "name":"http_server_duration_milliseconds_bucket",
            "attributes":{"http_status_code":"500","le":"+Inf"}}
          key: le=+Inf
        - value: >-
            {"time":"2026-01-01T12:00:40Z","service":"node","value":12,"resource":{},
            "name":"http_server_request_duration_bucket",
            "attributes":{"http_response_status_code":"500","le":"0.5"}}
          key: le=0.5
        - value: >-
            {"time":"2026-01-01T12:00:40Z","service":"node","value":12,"resource":{},
            "name":"http_server_request_duration_bucket",
            "attributes":{"http_response_status_code":"500","le":"+Inf"}}
          key: le=+Inf
        - value: >-
            {"time":"2026-01-01T12:00:40Z","service":"python","value":12,"resource":{},
            "name":"http_server_duration_milliseconds_bucket",
            "attributes":{"http_status_code":"500","le":"500"}}
          key: le=500
        - value: >-
            {"time":"2026-01-01T12:00:40Z","service":"python","value":12,"resource":{},
            "name":"http_server_duration_milliseconds_bucket",
            "attributes":{"http_status_code":"500","le":"+Inf"}}
          key: le=+Inf
    until: 2026-01-01T12:02:00Z
    expect:
      service-requests:
        - { service: node, requests: 10, errors: 10, p50_ms: 250 }
        - { service: python, requests: 10, errors: 10, p50_ms: 250 }
      service-request-alerts:
        - { alert: ServiceFails, labels: { service: node } }
        - { alert: ServiceFails, labels: { service: python } }
