# For both a broker and an Alertmanager. The test puts in the addresses of its own servers.
global:
  slack_api_url: http://CHAT
  pagerduty_url: http://PAGER
route:
  receiver: nobody
  group_by: [alertname, team, alert]
  group_wait: 1s
  group_interval: 1s
  routes:
    - receiver: db / on call
      matchers: [team=db, alertname=~"Disk.+"]
      match_re: { severity: critical|warning }
receivers:
  - name: nobody
  - name: db / on call
    webhook_configs:
      - &hook { url: "http://HOOK" }
      - { url: "http://SHORT", max_alerts: 1, send_resolved: no }
    slack_configs:
      - channel: "#{{ .GroupLabels.team }}"
        username: gauge
        color: '{{ if eq .Status "a" "b" }}a{{ else if not .Alerts.Resolved }}red{{ else }}b{{ end }}'
        title: '{{ .Status | toUpper }} {{ len .Alerts.Firing }} {{ .GroupLabels.Values | join "+" }}'
        title_link: "{{ (index .Alerts 1).GeneratorURL }}&r={{ urlquery .Receiver }}"
        callback_id: "{{ .CommonLabels }} {{ .CommonLabels.Names }} {{ .CommonLabels.none }}"
        fields: [{ title: Team, value: "{{ title .CommonLabels.team }}" }]
        text: |
          {{ $last := "none" }}{{/* A comment with }} in it. */}}
          {{- range $at, $alert := .Alerts -}}
            {{ printf "%d. *%s*" $at .Labels.instance }} after {{ $last }} for {{ $.Receiver }}
            {{- $last = index $alert.Labels "instance" }}
            {{ .Annotations.description }} <{{ .GeneratorURL }}|Graph> {{ or .Labels.none "-" }}
            {{ .StartsAt }} {{ .EndsAt }} {{ (.StartsAt.Add 3600e9).Format "Mon 2 Jan 2006 3:04PM" }}
            {{ range (.Labels.Remove $.GroupLabels.Names).SortedPairs }}`{{ .Name }}`{{ end }}
            {{ range $name, $value := .Labels }}{{ $name }}={{ $value }}{{ "\n" }}{{ end }}
            {{ with .Annotations.none }}a{{ else }}{{ reReplaceAll "b(.)" "$1" $last }}{{ end }}
            {{ and (gt $at 0) (match "^d" $last) }} {{ .Fingerprint }}
          {{ end }}
    pagerduty_configs:
      - routing_key: key-{{ .GroupLabels.team }}
        description: "{{ .CommonAnnotations.description }}"
        severity: "{{ .CommonLabels.severity }}"
        details: { team: "{{ .GroupLabels.team }}" }
  - name: unused
    webhook_configs: [*hook]
