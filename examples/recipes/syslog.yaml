# Syslog: failed SSH logins per subnet and minute.
#
# The sample is an auth.log of rsyslog. Times such as "Jan  1 12:00:01" work too; if they are not
# in UTC, add time.time_zone.
#
# To try it:
#
#   streamgauge topic create auth-log --partitions 1
#   streamgauge apply -f examples/recipes/syslog.yaml
#   examples/recent.sh examples/data/auth.log | streamgauge produce auth-log
#   streamgauge consume ssh-failures --from-beginning
#   streamgauge consume ssh-alerts --from-beginning
topic: ssh-failures
from: { topic: auth-log, format: syslog }
time: { field: time, max_out_of_orderness: 5s }
where: app like 'sshd%' and message like 'Failed %'
group_by:
  # Clients choose the user's name, so the address is taken from the end of the line.
  subnet: ip_subnet(regexp_extract(message, '.* from (\S+) port \d+', 1), 24, 64)
window: { tumbling: 1m }
aggregate:
  failures: count(*)
  hosts: count(distinct host)
---
topic: ssh-alerts
from: { topic: ssh-failures }
rules:
  - alert: PasswordGuessing
    expr: failures >= 3
    annotations: { summary: "{{ $values.failures }} failed logins from {{ $labels.subnet }}" }
