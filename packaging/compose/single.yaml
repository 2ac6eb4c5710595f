# One broker. Build or load the image first; see docs/operations/containers.md.
#
#   Kafka clients on this machine    localhost:9092
#   Kafka clients in containers      streamgauge:19092
#   Web UI and HTTP API              http://localhost:9644
#
# No port needs a login, so they are published only on loopback.
name: streamgauge

services:
  streamgauge:
    image: streamgauge:0.1.7
    pull_policy: never
    restart: unless-stopped
    stop_grace_period: 60s
    ports: ["127.0.0.1:9092:9092", "127.0.0.1:9644:9644"]
    environment:
      STREAMGAUGE_LISTENERS: HOST://:9092,INSIDE://:19092
      STREAMGAUGE_ADVERTISED_LISTENERS: HOST://localhost:9092,INSIDE://streamgauge:19092
      STREAMGAUGE_LISTENER_SECURITY_PROTOCOL_MAP: HOST:PLAINTEXT,INSIDE:PLAINTEXT
    volumes: ["data:/var/lib/streamgauge"]
    healthcheck: { test: [CMD, streamgauge-ready], interval: 2s, start_period: 60s }

volumes:
  data:
