# The broker's OTLP routes and the Collector's Kafka exporter both write to these topics by default.
# They are declared so that the jobs can start before the first record.
topic: otlp_spans
configs: {}
---
topic: otlp_metrics
configs: {}
---
topic: otlp_logs
configs: {}
