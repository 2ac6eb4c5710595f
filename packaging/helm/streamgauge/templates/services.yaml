# The bootstrap address for Kafka clients, and the HTTP port.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "streamgauge.name" . }}
  labels: {{- include "streamgauge.labels" . | nindent 4 }}
spec:
  selector: {{- include "streamgauge.labels" . | nindent 4 }}
  ports:
    - { name: kafka, port: 9092 }
    - { name: http, port: 9644 }
---
# A DNS name for each broker. Brokers must find each other before any of them can be ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "streamgauge.name" . }}-brokers
  labels: {{- include "streamgauge.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "streamgauge.labels" . | nindent 4 }}
  ports:
    - { name: kafka, port: 9092 }
    - { name: peers, port: 9093 }
    - { name: http, port: 9644 }
---
# This name resolves while a pod is ready and not being deleted. The preStop hook looks it up.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "streamgauge.name" . }}-ready
  labels: {{- include "streamgauge.labels" . | nindent 4 }}
spec:
  clusterIP: None
  selector: {{- include "streamgauge.labels" . | nindent 4 }}
  ports:
    - { name: http, port: 9644 }
