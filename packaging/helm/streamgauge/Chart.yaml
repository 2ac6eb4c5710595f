apiVersion: v2
name: streamgauge
description: A Kafka-compatible broker with built-in stream processing
version: 0.1.7
appVersion: 0.1.7
kubeVersion: ">=1.25.0-0"
