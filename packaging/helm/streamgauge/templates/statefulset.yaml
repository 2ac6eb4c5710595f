{{- $name := include "streamgauge.name" . }}
{{- $founders := int .Values.founders }}
{{- if or (lt $founders 1) (lt (int .Values.replicas) $founders) }}
  {{- fail "founders must be between 1 and replicas; for one broker, set both to 1" }}
{{- end }}
{{- $image := required "set image.repository; no image is published" .Values.image.repository }}
{{- if and .Release.IsUpgrade (not .Values.skipUpgradeCheck) }}
  {{- include "streamgauge.checkUpgrade" . }}
{{- end }}
{{- if .Release.IsUpgrade }}{{ include "streamgauge.checkStorage" . }}{{ end }}
{{- $scheme := include "streamgauge.scheme" . -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "streamgauge.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}-brokers
  replicas: {{ .Values.replicas }}
  # If pods started in order, the first would wait for a majority that never starts.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "streamgauge.labels" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "streamgauge.labels" . | nindent 8 }}
      annotations:
        # A change of the settings starts a rolling update.
        checksum/config: {{ include "streamgauge.config" . | sha256sum | quote }}
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      enableServiceLinks: false
      automountServiceAccountToken: false
      {{- if or (.Values.serviceAccount).create (.Values.serviceAccount).name }}
      serviceAccountName: {{ .Values.serviceAccount.name | default $name | quote }}
      {{- end }}
      {{- /* `helm upgrade --reuse-values` does not read new defaults from values.yaml. */}}
      terminationGracePeriodSeconds: {{ int .Values.gracePeriodSeconds | default 604800 }}
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      affinity:
        {{- with .Values.affinity }}{{ toYaml . | nindent 8 }}{{ else }}
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "streamgauge.labels" . | nindent 20 }}
        {{- end }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: streamgauge
          image: {{ printf "%s:%v" $image (.Values.image.tag | default .Chart.AppVersion) | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command:
            - sh
            - -c
            - |
              id=$((${POD_NAME##*-} + 1))
              host=$POD_NAME.{{ include "streamgauge.domain" . }}
              set -- --node-id "$id" --peers {{ include "streamgauge.peers" . }}
              set -- "$@" --set "advertised.listeners=CLIENT://$host:9092"
              if [ "$id" -gt {{ $founders }} ]; then set -- "$@" --peer-listen "$host:9093"; fi
              exec streamgauge serve --kafka-env "$@"
          lifecycle:
            preStop:
              exec:
                command:
                  - bash
                  - -c
                  - |
                    {{- .Files.Get "files/pre-stop.sh" | trim | nindent 20 }}
                  - pre-stop.sh
                  - {{ include "streamgauge.domain" . }}
                  - {{ $name }}-ready.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
                  - {{ quote $founders }}
                  - "30"
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - { name: STREAMGAUGE_CONFIG, value: /etc/streamgauge/config/streamgauge.yaml }
            {{- with .Values.env }}{{ toYaml . | nindent 12 }}{{ end }}
          ports:
            - { name: kafka, containerPort: 9092 }
            - { name: peers, containerPort: 9093 }
            - { name: http, containerPort: 9644 }
          # A broker answers only after it has recovered its logs and joined a majority.
          startupProbe:
            httpGet: { path: /healthz, port: http, scheme: {{ $scheme }} }
            periodSeconds: 2
            failureThreshold: 1800
            terminationGracePeriodSeconds: 60
          livenessProbe:
            httpGet: { path: /healthz, port: http, scheme: {{ $scheme }} }
            timeoutSeconds: 5
            failureThreshold: 6
            # A broker that hangs is killed without the pod's long grace period.
            terminationGracePeriodSeconds: 60
          readinessProbe:
            httpGet: { path: /readyz, port: http, scheme: {{ $scheme }} }
            periodSeconds: 2
            timeoutSeconds: 2
          resources: {{ include "streamgauge.resources" . }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/streamgauge }
            - { name: tmp, mountPath: /tmp }
            - { name: config, mountPath: /etc/streamgauge/config }
            {{- if .Values.secretName }}
            - { name: secrets, mountPath: /etc/streamgauge/secrets }
            {{- end }}
      volumes:
        - { name: tmp, emptyDir: {} }
        - name: config
          configMap: { name: {{ $name }} }
        {{- with .Values.secretName }}
        - name: secrets
          secret: { secretName: {{ quote . }} }
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
        # Claim templates are immutable, so Kubernetes rejects an upgrade that changes `founders`.
        annotations: { streamgauge/founders: {{ quote $founders }} }
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: { storage: {{ quote .Values.storage.size }} }
