files: [../hosts.yaml]
tests:
  - name: a host is short of memory, and falls silent
    records:
      samples:
        - value: >-
            {"time":"2026-01-01T12:00:10Z","service":"node","resource":{},
            "name":"node_exporter_build_info",
            "value":1,"attributes":{"instance":"web-1"}}
        - value: >-
            {"time":"2026-01-01T12:00:10Z","service":"node","resource":{},
            "name":"node_memory_MemTotal_bytes",
            "value":1600,"attributes":{"instance":"web-1"}}
        - value: >-
            {"time":"2026-01-01T12:00:10Z","service":"node","resource":{},
            "name":"node_memory_MemAvailable_bytes","value":100,"attributes":{"instance":"web-1"}}
        - value: >-
            {"time":"2026-01-01T12:00:10Z","service":"node","resource":{},
            "name":"node_cpu_seconds_total",
            "value":50,"attributes":{"instance":"web-1","mode":"idle"}}
          key: cpu-0-idle
    until: 2026-01-01T12:05:00Z
    expect:
      hosts:
        - { window_end: 2026-01-01T12:01:00Z, host: web-1, up: 1 }
        - { window_end: 2026-01-01T12:02:00Z, host: web-1, up: 1 }
      hosts-alerts:
        - { alert: HostSilent, labels: { host: web-1 }, fired_at: 2026-01-01T12:04:00Z }
      host-usage-alerts:
        # The samples are in five windows.
        - { alert: HostMemoryLow, value: 0.9375, fired_at: 2026-01-01T12:05:00Z }
  - name: a redundant pair of servers counts once, although the clock of one is ahead
    records:
      samples:
        - value: >-
            {"time":"2026-01-01T12:00:00Z","name":"node_network_receive_bytes_total","value":50000,
            "service":"node","resource":{},
            "attributes":{"instance":"web-1","device":"eth0","replica":"a"}}
          key: a
        - value: >-
            {"time":"2026-01-01T12:00:01Z","name":"node_network_receive_bytes_total","value":49000,
            "service":"node","resource":{},
            "attributes":{"instance":"web-1","device":"eth0","replica":"b"}}
          key: b
        - value: >-
            {"time":"2026-01-01T12:00:15Z","name":"node_network_receive_bytes_total","value":65000,
            "service":"node","resource":{},
            "attributes":{"instance":"web-1","device":"eth0","replica":"a"}}
          key: a
        - value: >-
            {"time":"2026-01-01T12:00:16Z","name":"node_network_receive_bytes_total","value":64000,
            "service":"node","resource":{},
            "attributes":{"instance":"web-1","device":"eth0","replica":"b"}}
          key: b
        - value: >-
            {"time":"2026-01-01T12:00:30Z","name":"node_network_receive_bytes_total","value":80000,
            "service":"node","resource":{},
            "attributes":{"instance":"web-1","device":"eth0","replica":"a"}}
          key: a
    until: 2026-01-01T12:01:00Z
    expect:
      host-network:
        - { host: web-1, received_bytes_per_second: 1000 }
  - name: equal instances behind two agents, and a host behind the OpenTelemetry Collector
    records:
      samples:
        - value: >-
            {"time":"2026-01-01T12:00:10Z","name":"node_exporter_build_info","value":1,
            "service":"node","resource":{},
            "attributes":{"instance":"localhost:9100","site":"berlin","replica":"a"}}
        - value: >-
            {"time":"2026-01-01T12:00:10Z","name":"node_exporter_build_info","value":1,
            "service":"node","resource":{},
            "attributes":{"instance":"localhost:9100","site":"berlin","replica":"b"}}
        - value: >-
            {"time":"2026-01-01T12:00:10Z","name":"node_exporter_build_info","value":1,
            "service":"node","resource":{},
            "attributes":{"instance":"localhost:9100","site":"paris","rack":"1"}}
        - value: >-
            {"time":"2026-01-01T12:00:10Z","name":"node_exporter_build_info","value":1,
            "service":"node","resource":{},
            "attributes":{"instance":"localhost:9100","site":"paris","rack":"2"}}
        - value: >-
            {"time":"2026-01-01T12:00:10Z","name":"node_exporter_build_info","value":1,
            "service":"node","resource":{"service.instance.id":"web-2:9100"},
            "attributes":{}}
    until: 2026-01-01T12:01:00Z
    expect:
      hosts:
        - { host: "berlin/localhost:9100", targets: 1 }
        - { host: "paris/localhost:9100", targets: 2 }
        - { host: "web-2:9100", targets: 1 }
