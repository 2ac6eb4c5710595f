# Addresses that were refused at five ports or more, and then logged in.
#
# Other events of the address, such as failed logins, may lie between the steps.
# docs/jobs/patterns.md has a timeline.
#
# To try it:
#
#   streamgauge topic create connections
#   examples/recent.sh examples/data/connections.jsonl | streamgauge produce connections
#   streamgauge apply -f examples/port-scan.yaml
#   streamgauge consume port-scan --from-beginning
topic: port-scan
description: Addresses that were refused at five ports or more, and then logged in.
from: { topic: connections }
time: { field: time, max_out_of_orderness: 5s, idle_timeout: 5s }
pattern:
  by: [address]
  sequence:
    - probe{5,}: event = 'refused'
    - login: event = 'login' and approx_count_distinct(probe.port) >= 5
  within: 15m
select: { address: address, user: login.user, probes: count(probe), since: match_start }
---
# Each match is an event, which is notified once.
topic: port-scan-alerts
from: { topic: port-scan }
rules:
  - alert: LoginAfterScan
    expr: "true"
    labels: { severity: page }
    annotations:
      summary: "{{ $values.address }} logged in as {{ $values.user }} after a port scan"
