# Three brokers. Build or load the image first; see docs/operations/containers.md.
#
#   Kafka clients on this machine    localhost:9092, localhost:9093, localhost:9094
#   Kafka clients in containers      broker-1:19092, broker-2:19092, broker-3:19092
#   Web UI and HTTP API              http://localhost:9644, and ports 9645 and 9646
#
# No port needs a login, so they are published only on loopback.
name: streamgauge-cluster

x-broker: &broker
  image: streamgauge:0.1.7
  pull_policy: never
  restart: unless-stopped
  stop_grace_period: 60s
  healthcheck: { test: [CMD, streamgauge-ready], interval: 2s, start_period: 60s }

x-settings: &settings
  STREAMGAUGE_CONTROLLER_QUORUM_VOTERS: 1@broker-1:9093,2@broker-2:9093,3@broker-3:9093
  STREAMGAUGE_LISTENERS: HOST://:9092,INSIDE://:19092
  STREAMGAUGE_LISTENER_SECURITY_PROTOCOL_MAP: HOST:PLAINTEXT,INSIDE:PLAINTEXT
  STREAMGAUGE_MIN_INSYNC_REPLICAS: 2
  # Commands inside a container cannot use the addresses that HOST advertises.
  STREAMGAUGE_BOOTSTRAP_SERVER: localhost:19092

services:
  broker-1:
    <<: *broker
    ports: ["127.0.0.1:9092:9092", "127.0.0.1:9644:9644"]
    environment:
      <<: *settings
      STREAMGAUGE_NODE_ID: 1
      STREAMGAUGE_ADVERTISED_LISTENERS: HOST://localhost:9092,INSIDE://broker-1:19092
    volumes: ["data-1:/var/lib/streamgauge"]

  broker-2:
    <<: *broker
    ports: ["127.0.0.1:9093:9092", "127.0.0.1:9645:9644"]
    environment:
      <<: *settings
      STREAMGAUGE_NODE_ID: 2
      STREAMGAUGE_ADVERTISED_LISTENERS: HOST://localhost:9093,INSIDE://broker-2:19092
    volumes: ["data-2:/var/lib/streamgauge"]

  broker-3:
    <<: *broker
    ports: ["127.0.0.1:9094:9092", "127.0.0.1:9646:9644"]
    environment:
      <<: *settings
      STREAMGAUGE_NODE_ID: 3
      STREAMGAUGE_ADVERTISED_LISTENERS: HOST://localhost:9094,INSIDE://broker-3:19092
    volumes: ["data-3:/var/lib/streamgauge"]

volumes:
  data-1:
  data-2:
  data-3:
