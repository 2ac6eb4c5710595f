# An OpenTelemetry Collector that takes OTLP from your services, adds its host's metrics, and sends
# both to Streamgauge. Point the SDKs at it: OTEL_EXPORTER_OTLP_ENDPOINT=http://localhost:4318
receivers:
  otlp:
    protocols:
      grpc: { endpoint: "localhost:4317" }
      http: { endpoint: "localhost:4318" }
  host_metrics:
    collection_interval: 15s
    scrapers:
      cpu: {}
      memory: { metrics: { system.memory.utilization: { enabled: true } } }
      filesystem: {}
      disk: {}
      network: { metrics: { system.network.connections: { enabled: false } } }

processors:
  batch: {}
  # Adds host.name where it is missing. OTEL_RESOURCE_ATTRIBUTES=host.name=NAME chooses another.
  resource_detection:
    detectors: [env, system]
    system: { hostname_sources: [os] }
    override: false

exporters:
  otlp_http:
    endpoint: http://localhost:9644
  # The jobs read these as they are:
  # kafka: { brokers: ["localhost:9092"] }
  # With streamgauge.ingest.otlp.grpc.listeners=127.0.0.1:14317:
  # otlp_grpc: { endpoint: "localhost:14317", tls: { insecure: true } }

service:
  pipelines:
    traces: { receivers: [otlp], processors: [resource_detection, batch], exporters: [otlp_http] }
    logs: { receivers: [otlp], processors: [resource_detection, batch], exporters: [otlp_http] }
    metrics:
      receivers: [otlp, host_metrics]
      processors: [resource_detection, batch]
      exporters: [otlp_http]
