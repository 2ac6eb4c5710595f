apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "streamgauge.name" . }}
  labels: {{- include "streamgauge.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "streamgauge.labels" . | nindent 6 }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "streamgauge.name" . }}
  labels: {{- include "streamgauge.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "streamgauge.labels" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{- include "streamgauge.labels" . | nindent 14 }}
    {{- /* A rule with an empty `from` would admit everyone. */}}
    {{- with .Values.networkPolicy.clients }}
    - from: {{- toYaml . | nindent 8 }}
      ports: [{ port: 9092 }, { port: 9644 }]
    {{- end }}
{{- end }}
