{{/* The prefix of all names. A StatefulSet's name can have at most 52 characters. */}}
{{- define "streamgauge.name" -}}
{{- $suffix := ternary "" "-streamgauge" (contains "streamgauge" .Release.Name) -}}
{{- $name := print .Release.Name $suffix | trunc 52 | trimAll "-" -}}
{{- if not (regexMatch "^[a-z][-a-z0-9]*$" $name) -}}
  {{- $rule := "must start with a letter and have only lower-case letters, digits and hyphens" -}}
  {{- fail (printf "the release name %q names Services, so it %s" .Release.Name $rule) -}}
{{- end -}}
{{- $name -}}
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

{{/*
Copies the settings in `from` to `into` under their flat names. Helm nests the keys of --set, so a
nested setting overrides the flat one of a values file.
*/}}
{{- define "streamgauge.flatten" -}}
{{- range $key, $value := .from -}}
  {{- if not (kindIs "map" $value) }}{{ $_ := set $.into (print $.prefix $key) $value }}{{ end -}}
{{- end -}}
{{- /* In reverse order, the key `a` comes after `a.b`, so the most nested setting wins. */ -}}
{{- range $key := keys .from | sortAlpha | reverse -}}
  {{- $value := get $.from $key -}}
  {{- if kindIs "map" $value -}}
    {{- $prefix := print $.prefix $key "." -}}
    {{- include "streamgauge.flatten" (dict "from" $value "into" $.into "prefix" $prefix) -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{/* The settings that all brokers share. */}}
{{- define "streamgauge.config" -}}
{{- $name := include "streamgauge.name" . -}}
{{- $config := dict -}}
{{- include "streamgauge.flatten" (dict "from" .Values.config "into" $config "prefix" "") -}}

{{- $own := dict "log.dirs" "/var/lib/streamgauge/data" "listeners" "CLIENT://:9092" -}}
{{- $flags := list "node.id" "advertised.listeners" "controller.quorum.voters" -}}
{{- $aliases := list "broker.id" "log.dir" "data.dir" "data-dir" -}}
{{- range concat (keys $own) $flags $aliases (list "streamgauge.peer.listener") -}}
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
  {{- $defaults = dict "min.insync.replicas" 2 -}}
{{- end -}}
{{- mergeOverwrite $defaults $config $own | toYaml -}}
{{- end -}}

{{/* The scheme of the probes: that of the HTTP listener for port 9644 on all interfaces. */}}
{{- define "streamgauge.scheme" -}}
{{- $listeners := get (include "streamgauge.config" . | fromYaml) "http.listeners" -}}
{{- $scheme := "" -}}
{{- range join "," $listeners | nospace | splitList "," -}}
  {{- if regexMatch `^(https?://)?(0\.0\.0\.0|\[::\])?:9644$` . -}}
    {{- $scheme = ternary "HTTPS" "HTTP" (hasPrefix "https:" .) -}}
  {{- end -}}
{{- end -}}
{{- $remedy := "to include 0.0.0.0:9644 or [::]:9644, with or without https://" -}}
{{- required (print "config: the probes need http.listeners " $remedy) $scheme -}}
{{- end -}}

{{/* Pods of an earlier chart have no preStop hook, so their update must start with all ready. */}}
{{- define "streamgauge.checkUpgrade" -}}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "streamgauge.name" .) -}}
{{- if $live -}}
  {{- $hooks := toJson $live.spec.template.spec.containers -}}
  {{- $ready := int (dig "status" "readyReplicas" 0 $live) -}}
  {{- $all := int $live.spec.replicas -}}
  {{- if and (not (contains `"preStop"` $hooks)) (gt $ready 0) (lt $ready $all) -}}
    {{- $risk := "so this upgrade could stop a majority; repair them, or set skipUpgradeCheck" -}}
    {{- fail (printf "only %d of %d brokers are ready, %s" $ready $all $risk) -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{/* Kubernetes rejects a changed claim template too, but names neither the field nor a remedy. */}}
{{- define "streamgauge.checkStorage" -}}
{{- $name := include "streamgauge.name" . -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
  {{- $size := (first .spec.volumeClaimTemplates).spec.resources.requests.storage -}}
  {{- /* The API server rewrites a size such as 0.5Ti, so only equal units are compared. */ -}}
  {{- $wanted := toString $.Values.storage.size -}}
  {{- $isSameUnit := eq (trimAll "0123456789" $size) (trimAll "0123456789" $wanted) -}}
  {{- if and $isSameUnit (ne $size $wanted) -}}
    {{- $remedy := print "resize the claims, and run `kubectl delete statefulset " $name -}}
    {{- fail (printf "the volumes have %s; first %s --cascade=orphan`" $size $remedy) -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{/* Without a memory limit, the broker would size its budgets by the node. */}}
{{- define "streamgauge.resources" -}}
{{- $resources := .Values.resources | default dict | deepCopy -}}
{{- $memory := get ($resources.requests | default dict) "memory" | default "1Gi" -}}
{{- merge $resources (dict "limits" (dict "memory" $memory)) | toJson -}}
{{- end -}}
