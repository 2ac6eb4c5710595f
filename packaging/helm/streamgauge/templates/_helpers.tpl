{{/* The prefix of all names. A StatefulSet's name can have at most 52 characters. */}}
{{- define "streamgauge.name" -}}
{{- $suffix := ternary "" "-streamgauge" (contains "streamgauge" .Release.Name) -}}
{{- print .Release.Name $suffix | trunc 52 | trimSuffix "-" -}}
{{- end -}}

{{/* The DNS suffix of the brokers' pods. */}}
{{- define "streamgauge.domain" -}}
{{ include "streamgauge.name" . }}-brokers.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{- define "streamgauge.labels" -}}
app.kubernetes.io/name: streamgauge
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{/* The value of --peers. */}}
{{- define "streamgauge.peers" -}}
{{- range until (int .Values.founders) -}}
  {{- if . }},{{ end -}}
  {{ add1 . }}@{{ include "streamgauge.name" $ }}-{{ . }}.{{ include "streamgauge.domain" $ }}:9093
{{- end -}}
{{- end -}}

{{/* The settings that all brokers share. */}}
{{- define "streamgauge.config" -}}
{{- $name := include "streamgauge.name" . -}}
{{- $config := deepCopy .Values.config -}}

{{- $own := dict "log.dirs" "/var/lib/streamgauge/data" "listeners" "CLIENT://:9092" -}}
{{- $flags := list "node.id" "advertised.listeners" "controller.quorum.voters" -}}
{{- range concat (keys $own) $flags (list "streamgauge.peer.listener") -}}
  {{- if hasKey $config . -}}
    {{- fail (printf "config: remove %s, which the chart sets itself" .) -}}
  {{- end -}}
{{- end -}}

{{- $hosts := get $config "http.allowed.hosts" | default list -}}
{{- if kindIs "string" $hosts }}{{ $hosts = splitList "," $hosts }}{{ end -}}
{{- $service := printf "%s.%s" $name .Release.Namespace -}}
{{- $hosts = concat $hosts (list $name $service (printf "%s.svc" $service)) -}}
{{- $hosts = append $hosts (printf "%s.svc.%s" $service .Values.clusterDomain) -}}
{{- $_ := set $own "http.allowed.hosts" $hosts -}}

{{- $defaults := dict -}}
{{- if ge (int .Values.founders) 3 -}}
  {{- $defaults = dict "default.replication.factor" 3 "min.insync.replicas" 2 -}}
{{- end -}}
{{- mergeOverwrite $defaults $config $own | toYaml -}}
{{- end -}}
