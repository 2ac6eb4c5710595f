files: [../traffic.yaml]
tests:
  - name: a failing path pages
    records:
      nginx-access:
        - value: '192.0.2.7 - - [01/Jan/2026:12:00:10 +0000] "GET /?page=2 HTTP/1.1" 200 100 "-" "curl"'
        - value: '192.0.2.7 - - [01/Jan/2026:12:00:10 +0000] "GET /wp-login.php HTTP/1.1" 404 100 "-" "curl"'
        - value: '192.0.2.7 - - [01/Jan/2026:12:00:10 +0000] "GET /pay HTTP/1.1" 502 100 "-" "curl"'
        - value: '192.0.2.7 - - [01/Jan/2026:12:00:10 +0000] "GET /pay HTTP/1.1" 502 100 "-" "curl"'
        - value: '192.0.2.7 - - [01/Jan/2026:12:00:10 +0000] "GET /pay HTTP/1.1" 502 100 "-" "curl"'
        - value: '192.0.2.7 - - [01/Jan/2026:12:00:10 +0000] "GET /pay HTTP/1.1" 502 100 "-" "curl"'
        - value: '192.0.2.7 - - [01/Jan/2026:12:00:10 +0000] "GET /pay HTTP/1.1" 502 100 "-" "curl"'
    until: 2026-01-01T12:02:00Z
    expect:
      nginx-traffic:
        - { requests: 7, client_errors: 1, server_errors: 5, sent_bytes: 700, clients: 1 }
      nginx-paths:
        - { path: /, requests: 1 }
        - { path: /pay, server_errors: 5 }
      nginx-traffic-alerts:
        - { alert: ServerErrors, fired_at: 2026-01-01T12:01:00Z }
  - name: one failure in a quiet night pages nobody
    records:
      nginx-access:
        - value: '192.0.2.7 - - [01/Jan/2026:01:00:10 +0000] "GET /pay HTTP/1.1" 502 100 "-" "curl"'
    until: 2026-01-01T06:00:00Z
    expect:
      nginx-traffic-alerts: []
  - name: clients give up on an upstream that hangs
    records:
      nginx-access:
        - value: '192.0.2.7 - - [01/Jan/2026:12:00:10 +0000] "GET /pay HTTP/1.1" 499 0 "-" "curl"'
        - value: '192.0.2.7 - - [01/Jan/2026:12:00:10 +0000] "GET /pay HTTP/1.1" 499 0 "-" "curl"'
        - value: '192.0.2.7 - - [01/Jan/2026:12:00:10 +0000] "GET /pay HTTP/1.1" 499 0 "-" "curl"'
        - value: '192.0.2.7 - - [01/Jan/2026:12:00:10 +0000] "GET /pay HTTP/1.1" 499 0 "-" "curl"'
        - value: '192.0.2.7 - - [01/Jan/2026:12:00:10 +0000] "GET /pay HTTP/1.1" 499 0 "-" "curl"'
    until: 2026-01-01T12:02:00Z
    expect:
      nginx-traffic:
        - { requests: 5, client_errors: 0, error_rate: 1 }
      nginx-paths:
        - { path: /pay, server_errors: 5 }
      nginx-traffic-alerts:
        - { alert: ServerErrors, fired_at: 2026-01-01T12:01:00Z }
  - name: a steady log that stops pages until its next line, and a sparse one does not
    records:
      nginx-access:
        - { key: web-1, file: steady.log }
        - key: web-2
          value: '192.0.2.7 - - [01/Jan/2026:12:29:10 +0000] "GET / HTTP/1.1" 200 0 "-" "curl"'
        - key: web-1
          value: '192.0.2.7 - - [01/Jan/2026:15:00:10 +0000] "GET / HTTP/1.1" 200 0 "-" "curl"'
    until: 2026-01-02T02:00:00Z
    expect:
      nginx-host-alerts:
        - { alert: LogSilent, labels: { host: web-1, severity: page },
            fired_at: 2026-01-01T12:35:00Z, resolved_at: 2026-01-01T15:01:00Z }
        - { alert: LogSilent, labels: { host: web-2, severity: ticket },
            fired_at: 2026-01-02T00:59:00Z }
