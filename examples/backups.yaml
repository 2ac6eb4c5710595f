# An alert for a nightly backup that has not reported for 26 hours, or that never has.
#
# The job has no `group_by`, so the rule needs no first record. Declare a job for each backup.
# settings/receivers.yaml routes the alert by `team`, and mutes that route at night.
#
# To try it, with the line that ends the backup's script:
#
#   streamgauge topic create backup-reports
#   streamgauge apply -f examples/backups.yaml
#   echo '{"database":"shop","ok":true}' | streamgauge produce backup-reports
topic: backups
description: Successful backups of the shop's database, per hour.
from: { topic: backup-reports }
time: processing
where: database = 'shop' and ok
window: { tumbling: 1h }
aggregate: { backups: count(*) }
---
topic: backup-alerts
from: { topic: backups }
rules:
  - alert: NoBackup
    expr: backups < 1
    no_data: firing
    for: 26h
    labels: { severity: ticket, team: db }
    annotations:
      summary: The shop's database has no recent backup
