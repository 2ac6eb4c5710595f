# Rate, errors and latency of each service. examples/service-health.yaml makes the topic.
#
#   streamgauge apply -f examples/dashboards/services.yaml
dashboard: services
title: Services
charts:
  - { topic: service-health, column: per_second, title: Requests per second, size: wide }
  - { topic: service-health, column: error_rate }
  - { topic: service-health, column: p99_ms, title: p99 latency, unit: milliseconds }
