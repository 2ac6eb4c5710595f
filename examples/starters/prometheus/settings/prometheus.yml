# Prometheus scrapes, and sends the samples to Streamgauge. With --agent, it keeps none itself.
global:
  scrape_interval: 15s

scrape_configs:
  - job_name: node
    static_configs: [{ targets: ["localhost:9100"] }]
  # Add a job for each service:
  # - job_name: checkout
  #   static_configs: [{ targets: ["localhost:9464"] }]

remote_write:
  - url: http://localhost:9644/api/v1/write
