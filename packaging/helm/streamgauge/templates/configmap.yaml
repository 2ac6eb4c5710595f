apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "streamgauge.name" . }}
  labels: {{- include "streamgauge.labels" . | nindent 4 }}
data:
  # Only the preStop hook of chart 0.1.6 reads this, while an upgrade replaces its pods.
  replicas: |
    {{ int .Values.replicas }}
  streamgauge.yaml: |
    {{- include "streamgauge.config" . | nindent 4 }}
