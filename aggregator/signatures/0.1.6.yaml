# The jobs of the examples in release 0.1.6, which clusters have stored. Never edit them.
# Articles that were put into a basket, and not bought within 30 minutes.
#
# The left join passes on a click alone once its interval is over, and `where` keeps only these.
# docs/jobs/joins.md has a timeline.
#
# To try it:
#
#   now=$(date +%s)
#   streamgauge topic create clicks
#   examples/recent.sh -w 3600 -n $now examples/data/clicks.jsonl | streamgauge produce clicks
#   streamgauge topic create purchases
#   examples/recent.sh -w 3600 -n $now examples/data/purchases.jsonl | streamgauge produce purchases
#   streamgauge apply -f examples/abandoned-baskets.yaml
#   streamgauge consume abandoned-baskets --from-beginning
topic: abandoned-baskets
description: Articles that were put into a basket, and not bought within 30 minutes.
from: { topic: clicks, as: c }
join:
  - { topic: purchases, as: p, on: c.session = p.session, within: { after: 30m }, type: left }
time: { field: time, max_out_of_orderness: 5s, idle_timeout: 5s }
where: c.action = 'basket' and p.session is null
select: { user: c.user, article: c.article, since: c.time }
key: [user]
---
topic: alb-alerts
from: { topic: alb-requests }
rules:
  - alert: TargetsFailing
    expr: failed > 0.2 * requests
    annotations:
      summary: "{{ $values.failed }} of {{ $values.requests }} requests to {{ $labels.host }} failed"
---
# The access log of an AWS Application Load Balancer: requests and failures per host and 5 minutes.
#
# AWS adds fields at the end, so the pattern has no $. YAML joins its lines with spaces. Each node
# of the load balancer delivers a file every five minutes, so the job waits for the others.
#
# To try it, with a sample that ends 10 minutes ago, so that the wait is over:
#
#   streamgauge topic create alb-log --partitions 1
#   streamgauge apply -f examples/recipes/alb.yaml
#   t=$(($(date +%s) - 600))
#   examples/recent.sh -w 300 -n $t examples/data/alb.log | streamgauge produce alb-log
#   streamgauge consume alb-requests --from-beginning
#   streamgauge consume alb-alerts --from-beginning
topic: alb-requests
from:
  topic: alb-log
  format:
    regex: >-
      ^(?<type>\S+) (?<time>\S+) (?<balancer>\S+) (?<client>\S+):\d+ (?<target>\S+) \S+
      (?<target_seconds>\S+) \S+ (?<status>\S+) (?<target_status>\S+) (?<received>\S+) (?<sent>\S+)
      "(?<method>\S+) (?<url>.*?) (?<protocol>\S+) ?" "(?<user_agent>.*?)" (?<cipher>\S+) (?<tls>\S+)
    types:
      { target_seconds: number, status: number, target_status: number, received: number,
        sent: number }
time: { field: time, max_out_of_orderness: 10m }
allowed_lateness: auto
where: not ip_in_subnet(client, '10.0.0.0/8')    # Leaves out internal probes
group_by:
  host: parse_url(url, 'HOST')
window: { tumbling: 5m }
aggregate:
  requests: count(*)
  failed: count_if(status >= 500)
  slowest_seconds: max(nullif(target_seconds, -1))  # -1 means that no target answered
---
topic: aws-alerts
from: { topic: aws-calls }
rules:
  - alert: CallsDenied
    expr: denied >= 3
    annotations: { summary: "{{ $value }} calls of {{ $labels.arn }} were denied" }
---
# AWS CloudTrail: calls and denied calls per identity, every five minutes.
#
# A record is one log file, whose events are in the list Records. They are in no order, and files
# come minutes after their events, so the job waits long for stragglers.
#
# To try it, with a sample that ends 15 minutes ago, so that the wait is over:
#
#   streamgauge topic create cloudtrail --partitions 1
#   streamgauge apply -f examples/recipes/cloudtrail.yaml
#   t=$(($(date +%s) - 900))
#   examples/recent.sh -w 300 -n $t examples/data/cloudtrail.jsonl | streamgauge produce cloudtrail
#   streamgauge consume aws-calls --from-beginning
#   streamgauge consume aws-alerts --from-beginning
topic: aws-calls
from: { topic: cloudtrail, unnest: Records }
time: { field: eventTime, max_out_of_orderness: 15m }
group_by: [userIdentity.arn]
window: { tumbling: 5m }
allowed_lateness: auto
aggregate:
  calls: count(*)
  writes: count_if(not readOnly)
  denied: count_if(regexp_like(errorCode, 'AccessDenied|Unauthorized'))
---
topic: backup-alerts
from: { topic: backups }
forget_after: 365d  # the default of one day would end the wait before the alert fires
rules:
  - alert: NoBackup
    expr: backups < 1
    no_data: firing
    for: 26h
    labels: { severity: ticket, team: db }
    annotations:
      summary: The shop's database has no recent backup
---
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
# Cards that were tried with a small amount, and then used abroad for large ones.
#
# The match is written ten minutes after the small payment, unless the owner has confirmed. That
# needs no further record. docs/jobs/patterns.md has a timeline.
#
# To try it:
#
#   streamgauge topic create card-events
#   examples/recent.sh examples/data/card-events.jsonl | streamgauge produce card-events
#   streamgauge apply -f examples/card-tested.yaml
#   streamgauge consume card-tested --from-beginning
topic: card-tested
description: Cards that were tried with a small amount, and then used abroad for large ones.
from: { topic: card-events }
time: { field: time, max_out_of_orderness: 5s, idle_timeout: 5s }
pattern:
  by: [card]
  sequence:
    - a: amount < 2
    - b+: amount > 500 and country <> a.country
    - not c: kind = 'confirmed'
  within: 10m
select: { card: a.card, tested: a.amount, stolen: sum(b.amount), times: count(b) }
---
# Cards with five payments within two minutes.
#
# Unlike a window, the two minutes begin with any payment, and the match comes with the fifth one.
# docs/jobs/patterns.md has a timeline.
#
# To try it:
#
#   streamgauge topic create card-events
#   examples/recent.sh examples/data/card-events.jsonl | streamgauge produce card-events
#   streamgauge apply -f examples/card-velocity.yaml
#   streamgauge consume card-velocity --from-beginning
topic: card-velocity
description: Cards with five payments within two minutes.
from: { topic: card-events }
time: { field: time, max_out_of_orderness: 5s, idle_timeout: 5s }
pattern:
  by: [card]
  sequence:
    - p{5}: kind = 'payment'
  within: 2m
select: { card: card, amount: sum(p.amount), since: match_start }
---
# The lag of each consumer group and share group, from the brokers' own metrics, with an alert.
#
# To try it, with a group that has read nothing of 1,500 records:
#
#   streamgauge apply -f examples/consumer-lag.yaml
#   seq 1500 | streamgauge produce backlog
#   streamgauge group reset-offsets billing --topic backlog --to earliest
#   streamgauge consume lag-alerts --from-beginning
topic: consumer-lag
description: The most records that a consumer group was behind in a minute.
from: { topic: __streamgauge_metrics }
time: { field: time, max_out_of_orderness: 10s }
allowed_lateness: auto
where: name = 'kafka_consumergroup_lag_sum'
group_by: { consumer: attributes.consumergroup, topic: attributes.topic }
window: { tumbling: 1m }
aggregate: { lag: max(value) }
---
topic: dead-letter-alerts
from: { topic: dead-letters }
rules:
  - alert: DeadLetters
    expr: letters > 0
    keep_firing_for: 15m
    annotations:
      summary: "A share group has given up on records; see {{ $labels.topic }}"
# notify: [ops]                          # needs a receiver, as in settings/receivers.yaml
---
# An alert for records that a share group has rejected, or has failed on too often.
#
# It counts what is appended to the topics `dlq.*`, from the brokers' own metrics. A job over such a
# topic would skip the dead letters without a value, which are the default. Counting begins with a
# topic's first sample, up to 15 s after its creation, so create the topic in advance.
#
# To try it, with a share group `workers` that rejects a record:
#
#   streamgauge topic create dlq.orders --config errors.deadletterqueue.group.enable=true
#   streamgauge apply -f examples/dead-letters.yaml
#   kafka-configs.sh --bootstrap-server localhost:9092 --alter --group workers --add-config \
#     errors.deadletterqueue.topic.name=dlq.orders
#   streamgauge consume dead-letter-alerts --from-beginning
topic: dead-letters
description: The new records of each dead-letter topic, per minute.
from: { topic: __streamgauge_metrics }
time: { field: time, max_out_of_orderness: 10s }
allowed_lateness: auto
where: name = 'kafka_server_brokertopicmetrics_messagesin_total' and attributes.topic like 'dlq.%'
group_by: { topic: attributes.topic }
window: { tumbling: 1m }
aggregate:
  letters: increase(value, _key, start => start_time)
---
# The share of declined payments in each country, with two severities of one alert.
#
# settings/receivers.yaml routes them by `severity`, and holds back the ticket while the page fires.
#
# To try it (the sample has too few payments for an alert):
#
#   streamgauge topic create payments --partitions 2
#   streamgauge apply -f examples/declined-payments.yaml
#   examples/recent.sh examples/data/payments.jsonl | streamgauge produce payments
#   streamgauge consume declined-payments --from-beginning
topic: declined-payments
description: Payments and the share of declined ones, over the last five minutes.
from: { topic: payments }
time: { field: time, max_out_of_orderness: 5s }
allowed_lateness: auto
group_by: [country]
window: { hopping: 5m, every: 1m }
aggregate:
  payments: count(*)
  declined: count_if(not approved)
  declined_ratio: declined / payments
---
topic: ecs-alerts
from: { topic: ecs-errors }
rules:
  - alert: ManyErrors
    expr: errors >= 3
    annotations: { summary: "{{ $labels.service }} logged {{ $value }} errors in a minute" }
---
# Logs in the Elastic Common Schema: errors per service and minute.
#
# Loggers write {"log.level":"ERROR"}, and Filebeat writes {"log":{"level":"error"}}. The path
# log.level finds both. A name with @ needs backticks, and YAML needs quotes around these.
#
# To try it:
#
#   streamgauge topic create ecs-logs --partitions 1
#   streamgauge apply -f examples/recipes/ecs.yaml
#   examples/recent.sh examples/data/ecs-logs.jsonl | streamgauge produce ecs-logs
#   streamgauge consume ecs-errors --from-beginning
#   streamgauge consume ecs-alerts --from-beginning
topic: ecs-errors
from: { topic: ecs-logs }
time: { field: "`@timestamp`", max_out_of_orderness: 5s }
allowed_lateness: auto
group_by: [service: service.name]
window: { tumbling: 1m }
aggregate:
  lines: count(*)
  errors: count_if(log.level ILIKE 'error')
  timeouts: count_if(message ILIKE '%timeout%')
---
# Energy per site and hour: lines of CSV come in, and Avro goes out.
#
# Readings look like this:
#
#   2026-01-01T12:15:00Z;Office;0.1;false
#
# The job registers the schema of its results as energy-per-hour-value. The casts give each column
# a single type there; see docs/jobs/formats.md.
#
# To try it:
#
#   streamgauge topic create readings --partitions 1
#   streamgauge apply -f examples/energy-per-hour.yaml
#   examples/recent.sh -w 3600 examples/data/readings.csv | streamgauge produce readings
#   streamgauge consume energy-per-hour --from-beginning --decode
topic: energy-per-hour
description: Measured energy per site and hour.
partitions: 1
format: avro
from:
  topic: readings
  format: { csv: [time, site, kwh: number, estimated: boolean], delimiter: ";" }
time: { field: time }
where: not estimated
group_by: [site: cast(site as varchar)]
window: { tumbling: 1h }
aggregate:
  readings: count(*)
  kwh: cast(sum(kwh) as decimal(12, 3))
---
topic: envoy-alerts
from: { topic: envoy-requests }
rules:
  - alert: UpstreamFailing
    expr: failed > 0.2 * requests
    annotations:
      summary: "{{ $values.failed }} of {{ $values.requests }} requests to {{ $labels.authority }} failed"
---
# Envoy's default access log: requests and failures per virtual host and minute.
#
# YAML joins the lines of the pattern with spaces. Istio's layout has further fields.
#
# To try it:
#
#   streamgauge topic create envoy-access --partitions 1
#   streamgauge apply -f examples/recipes/envoy.yaml
#   examples/recent.sh examples/data/envoy-access.log | streamgauge produce envoy-access
#   streamgauge consume envoy-requests --from-beginning
#   streamgauge consume envoy-alerts --from-beginning
topic: envoy-requests
from:
  topic: envoy-access
  format:
    regex: >-
      ^\[(?<time>[^\]]+)\] "(?<method>\S+) (?<path>.*?) (?<protocol>\S+)" (?<status>\d+)
      (?<flags>\S+) (?<received>\d+) (?<sent>\d+) (?<ms>\S+) (?<upstream_ms>\S+)
      "(?<forwarded_for>.*?)" "(?<user_agent>.*)" "(?<request_id>[^"]*)" "(?<authority>[^"]*)"
      "(?<upstream>[^"]*)"$
    types: { status: number, received: number, sent: number, ms: number, upstream_ms: number }
# The time is that of a request's start, but the line is written at its end.
time: { field: time, max_out_of_orderness: 20s }
allowed_lateness: auto
group_by: [authority]
window: { tumbling: 1m }
aggregate:
  requests: count(*)
  failed: count_if(status >= 500 or status = 0)
  slowest_upstream_ms: max(upstream_ms)  # NULL if no upstream answered
---
# How fast each service uses its error budget, from the request logs of request-health.yaml.
# http-services.yaml has the same alert for OpenTelemetry's metrics.
#
# At a burn rate of 1, the errors use up exactly the budget of an objective of 99.9 %.
#
# To try it (the rows of a minute come when it ends):
#
#   streamgauge topic create requests --partitions 2
#   streamgauge apply -f examples/error-budget.yaml
#   while sleep 10; do streamgauge produce requests < examples/data/requests.jsonl; done &
#   streamgauge consume error-budget --from-beginning
topic: error-budget
description: The burn rate of each service, over five minutes and over an hour.
time: { max_out_of_orderness: 2s }
allowed_lateness: auto
sql: |
  SELECT service, SUM(requests) OVER long AS requests_1h,
         SUM(errors) OVER short / SUM(requests) OVER short / 0.001 AS burn_5m,
         SUM(errors) OVER long / SUM(requests) OVER long / 0.001 AS burn_1h
  FROM (SELECT service, window_time, COUNT(*) AS requests, COUNT_IF(status >= 500) AS errors
        FROM TUMBLE(TABLE requests, DESCRIPTOR(_timestamp), INTERVAL '1' MINUTE)
        GROUP BY service, window_start, window_end, window_time)
  WINDOW short AS (PARTITION BY service ORDER BY window_time RANGE INTERVAL '4' MINUTE PRECEDING),
         long AS (PARTITION BY service ORDER BY window_time RANGE INTERVAL '59' MINUTE PRECEDING)
---
topic: error-budget-alerts
from: { topic: error-budget }
rules:
  # At 14.4, an hour uses 2 % of a budget for 30 days. The short window ends the alert promptly.
  - alert: FastBurn
    expr: burn_1h > 14.4 and burn_5m > 14.4 and requests_1h >= 100
    labels: { severity: page }
    annotations:
      summary: "{{ $labels.service }} uses its error budget {{ $value }} times too fast"
---
# Addresses from which many logins fail: somebody is guessing passwords.
#
# Logins look like this:
#
#   {"address":"203.0.113.9","user":"ada","succeeded":false,"time":"2026-01-01T12:00:03Z"}
#
# An address is reported for every stretch of five minutes with ten failed logins or more. Such a
# stretch begins every minute, so an attack cannot hide between two of them. `users` tells guessing
# one user's password from trying one password on many users.
#
# To try it:
#
#   streamgauge topic create logins --partitions 2
#   streamgauge apply -f examples/failed-logins.yaml
#   examples/recent.sh examples/data/logins.jsonl | streamgauge produce logins
#   streamgauge consume failed-logins --from-beginning
topic: failed-logins
description: Addresses with ten or more failed logins within five minutes.
from: { topic: logins, format: json }
time: { field: time, max_out_of_orderness: 5s, idle_timeout: 5s }
allowed_lateness: auto
where: NOT succeeded
group_by: [address]
window: { hopping: 5m, every: 1m }
aggregate:
  failed: count(*)
  users: count(distinct user)
  most_tried: top_k(user, 3)
having: failed >= 10
---
topic: haproxy-alerts
from: { topic: haproxy-requests }
rules:
  - alert: BackendFailing
    expr: failed > 0.2 * requests
    annotations:
      summary: "{{ $values.failed }} of {{ $values.requests }} requests to {{ $labels.backend }} failed"
---
# HAProxy's HTTP log (option httplog): requests and failures per backend and minute.
#
# The pattern has no ^, so a syslog header may precede the line. YAML joins its lines with spaces.
# Other messages, such as "Server is DOWN", count as unreadable. HAProxy writes local times.
#
# To try it:
#
#   streamgauge topic create haproxy-log --partitions 1
#   streamgauge apply -f examples/recipes/haproxy.yaml
#   examples/recent.sh examples/data/haproxy.log | streamgauge produce haproxy-log
#   streamgauge consume haproxy-requests --from-beginning
#   streamgauge consume haproxy-alerts --from-beginning
topic: haproxy-requests
from:
  topic: haproxy-log
  format:
    regex: >-
      (?<client>\S+):\d+ \[(?<time>[^\]]+)\] (?<frontend>\S+) (?<backend>[^ /]+)/(?<server>\S+)
      [-\d]+/(?<queue_ms>[-\d]+)/(?<connect_ms>[-\d]+)/(?<response_ms>[-\d]+)/\+?(?<ms>\d+)
      (?<status>[-\d]+) \+?(?<bytes>\d+) \S+ \S+ (?<termination>\S+) \S+ \S+
      (?:\{.*?\} )*"(?<request>[^"]*)
    types:
      { queue_ms: number, connect_ms: number, response_ms: number, ms: number, status: number,
        bytes: number }
# The time is that of a request's start, but the line is written at its end.
time: { field: time, time_zone: UTC, max_out_of_orderness: 35s }
allowed_lateness: auto
group_by: [backend]
window: { tumbling: 1m }
aggregate:
  requests: count(*)
  failed: count_if(status >= 500)
  mean_response_ms: avg(nullif(response_ms, -1))  # -1 means that no response came
---
topic: host-alerts
from: { topic: host-cpu }
rules:
  - alert: CpuSaturated
    expr: busy_percent > 90
    annotations: { summary: "{{ $labels.host }} is {{ $value }} % busy" }
---
# Telegraf's metrics in InfluxDB's line protocol, the default of its Kafka output: CPU per host.
#
# All measurements share a topic, so `where` picks one. A record may hold several lines.
#
# To try it:
#
#   streamgauge topic create telegraf --partitions 1
#   streamgauge apply -f examples/recipes/telegraf.yaml
#   examples/recent.sh examples/data/telegraf.txt | streamgauge produce telegraf
#   streamgauge consume host-cpu --from-beginning
#   streamgauge consume host-alerts --from-beginning
topic: host-cpu
from: { topic: telegraf, format: influx }
time: { field: time, max_out_of_orderness: 20s }   # Telegraf sends every 10 s
allowed_lateness: auto
where: measurement = 'cpu' and tags.cpu = 'cpu-total'
group_by: [tags.host]
window: { tumbling: 1m }
aggregate:
  samples: count(*)
  busy_percent: avg(100 - usage_idle)
---
topic: host-disks
description: The throughput of each disk, and the share of time in which it is busy.
from: { topic: host-samples }
time: { field: time, max_out_of_orderness: 30s }
allowed_lateness: auto
where: >
  value is not null and name in
  ('node_disk_read_bytes_total', 'node_disk_written_bytes_total', 'node_disk_io_time_seconds_total')
group_by: [host, device: attributes.device]
window: { hopping: 5m, every: 1m }
configs: { compression.type: gzip }
aggregate:
  read_bytes_per_second: >
    rate(value, replica => _key) filter (where name = 'node_disk_read_bytes_total')
  written_bytes_per_second: >
    rate(value, replica => _key) filter (where name = 'node_disk_written_bytes_total')
  busy_ratio: rate(value, replica => _key) filter (where name = 'node_disk_io_time_seconds_total')
---
topic: host-filesystem-alerts
from: { topic: host-filesystems }
rules:
  - alert: DiskAlmostFull
    expr: used_ratio > 0.95 and read_only = 0
    for: 5m
    labels: { severity: page }
    annotations:
      summary: "{{ $labels.mountpoint }} of {{ $labels.host }} is almost full"
  - alert: InodesAlmostUsedUp
    expr: inodes_ratio > 0.95 and read_only = 0
    for: 5m
    labels: { severity: page }
    annotations:
      summary: "{{ $labels.mountpoint }} of {{ $labels.host }} uses {{ $value }} of its inodes"
---
topic: host-filesystems
description: The space and the inodes of each file system.
from: { topic: host-samples }
time: { field: time, max_out_of_orderness: 30s }
allowed_lateness: auto
where: >
  value is not null and name like 'node_filesystem_%'
  and attributes.fstype not in ('tmpfs', 'ramfs', 'squashfs', 'erofs', 'iso9660')
group_by: [host, mountpoint: attributes.mountpoint]
window: { hopping: 2m, every: 1m }
configs: { compression.type: gzip }
aggregate:
  used_ratio: >
    1 - free_bytes / nullif(last_value(value) filter (where name = 'node_filesystem_size_bytes'), 0)
  free_bytes: last_value(value) filter (where name = 'node_filesystem_avail_bytes')
  inodes_ratio: >
    1 - last_value(value) filter (where name = 'node_filesystem_files_free')
    / nullif(last_value(value) filter (where name = 'node_filesystem_files'), 0)
  read_only: last_value(value) filter (where name = 'node_filesystem_readonly')
---
topic: host-forecast
description: The free space in four hours, if it goes on as in the last hour.
from: { topic: host-samples }
time: { field: time, max_out_of_orderness: 30s }
allowed_lateness: auto
where: >
  value is not null and name = 'node_filesystem_avail_bytes'
  and attributes.fstype not in ('tmpfs', 'ramfs', 'squashfs', 'erofs', 'iso9660')
distinct: { by: [_key, time], within: 75m }  # a copy of a sample would tilt the line
group_by: [host, mountpoint: attributes.mountpoint]
window: { hopping: 1h, every: 1m }
configs: { compression.type: gzip }
aggregate:
  free_in_4h_bytes: >
    regr_intercept(value, epoch(time)) + bytes_per_second * (epoch(window_end) + 4 * 3600)
  bytes_per_second: regr_slope(value, epoch(time))
  observed_minutes: (max(epoch(time)) - min(epoch(time))) / 60
---
topic: host-forecast-alerts
from: { topic: host-forecast }
rules:
  - alert: DiskFullInFourHours
    expr: free_in_4h_bytes < 0 and observed_minutes >= 15
    for: 5m
    labels: { severity: page }
    annotations:
      summary: "{{ $labels.mountpoint }} of {{ $labels.host }} will be full within four hours"
---
topic: host-network
description: The traffic and the errors of each network interface.
from: { topic: host-samples }
time: { field: time, max_out_of_orderness: 30s }
allowed_lateness: auto
where: >
  value is not null and name like 'node_network_%_total'
  and attributes.device <> 'lo' and attributes.device not like 'veth%'
group_by: [host, device: attributes.device]
window: { hopping: 5m, every: 1m }
configs: { compression.type: gzip }
aggregate:
  received_bytes_per_second: >
    rate(value, replica => _key) filter (where name = 'node_network_receive_bytes_total')
  sent_bytes_per_second: >
    rate(value, replica => _key) filter (where name = 'node_network_transmit_bytes_total')
  error_ratio: >
    increase(value, _key) filter (where name like '%_errs_total')
    / nullif(increase(value, _key) filter (where name like '%_packets_total'), 0)
---
topic: host-network-alerts
from: { topic: host-network }
rules:
  - alert: NetworkErrors
    expr: error_ratio > 0.01
    for: 10m
    labels: { severity: ticket }
    annotations:
      summary: "{{ $labels.device }} of {{ $labels.host }} has {{ $value }} errors per packet"
---
topic: host-samples
description: The samples that the other jobs read, each with the name of its host.
from: { topic: samples }
time: { field: time }
# `up` is sent for a dead exporter too, so it is no sign of life. It makes a host known that has
# never answered; add the name of your scrape job if it is another.
where: >
  name in ('node_exporter_build_info', 'node_cpu_seconds_total', 'node_memory_MemAvailable_bytes',
           'node_memory_MemTotal_bytes', 'node_disk_read_bytes_total',
           'node_disk_written_bytes_total', 'node_disk_io_time_seconds_total')
  or name like 'node_filesystem_%' or name like 'node_network_%_total'
  or (name = 'up' and service in ('node', 'node-exporter', 'node_exporter'))
select:
  # The instance, after the labels that say where it is: berlin/localhost:9100. Add yours if another
  # one tells your hosts apart. A change renames a host, and HostSilent fires for the old name.
  host: >
    concat_ws('/', attributes ->> 'agent', attributes ->> 'cluster', attributes ->> 'datacenter',
      attributes ->> 'dc', attributes ->> 'env', attributes ->> 'environment', attributes ->> 'host',
      attributes ->> 'hostname', attributes ->> 'monitor', attributes ->> 'region',
      attributes ->> 'site', coalesce(attributes ->> 'instance', resource ->> 'service.instance.id'))
  time: time
  name: name
  value: value
  attributes: attributes
  resource: resource
configs: { compression.type: gzip, retention.ms: 172800000, segment.ms: 21600000 }
---
topic: host-usage
description: The shares of CPU time and of memory that are in use.
from: { topic: host-samples }
time: { field: time, max_out_of_orderness: 30s }
allowed_lateness: auto
where: >
  value is not null and name in
  ('node_cpu_seconds_total', 'node_memory_MemAvailable_bytes', 'node_memory_MemTotal_bytes')
group_by: [host]
window: { hopping: 5m, every: 1m }
configs: { compression.type: gzip }
aggregate:
  # A share of all modes stays right if the host was off for a part of the window.
  cpu_ratio: >
    1 - increase(value, _key) filter (where attributes.mode = 'idle')
    / nullif(increase(value, _key) filter (where name = 'node_cpu_seconds_total'), 0)
  memory_ratio: >
    1 - last_value(value) filter (where name = 'node_memory_MemAvailable_bytes')
    / last_value(value) filter (where name = 'node_memory_MemTotal_bytes')
---
topic: host-usage-alerts
from: { topic: host-usage }
rules:
  - alert: HostCpuBusy
    expr: cpu_ratio > 0.9
    for: 15m
    labels: { severity: ticket }
    annotations:
      summary: "{{ $labels.host }} uses {{ $value }} of its CPU time"
  - alert: HostMemoryLow
    expr: memory_ratio > 0.9
    for: 5m
    recover: memory_ratio < 0.85
    labels: { severity: page }
    annotations:
      summary: "{{ $labels.host }} uses {{ $value }} of its memory"
---
# CPU, memory, disks and network of Linux hosts, with a dashboard and alerts.
#
# Prometheus scrapes node exporter, at any interval up to a minute, and sends the samples on by
# remote write. `streamgauge init prometheus` writes this file with that configuration, and prints
# the commands. The first results take two minutes. The job host-samples names the hosts.
#
# Windows span several scrapes, so that jitter leaves none empty. A sample that Prometheus has sent
# twice changes no counter, maximum or last value, and the forecast drops it. A stale marker has no
# value. Series that differ in other labels than the host's, as those of a redundant pair of servers
# do, are replicas of one counter.
topic: hosts
description: 1 if node exporter has answered in the last two minutes.
from: { topic: host-samples }
time: { field: time, max_out_of_orderness: 30s }  # a scrape's timeout, and Prometheus' batching
allowed_lateness: auto                            # after an outage, its shards catch up unevenly
where: name in ('node_exporter_build_info', 'up')
group_by: [host]
window: { hopping: 2m, every: 1m }
configs: { compression.type: gzip }
aggregate:
  up: least(count(value) filter (where name <> 'up'), 1)
  targets: >
    count(distinct regexp_replace(json_query(attributes, '$') || json_query(resource, '$'),
      '"(replica|prometheus_replica|__replica__)": ?".*?"', ''))
    filter (where name <> 'up' and value is not null)
---
topic: hosts-alerts
from: { topic: hosts }
forget_after: 7d  # for a host that Prometheus no longer scrapes; silence it until then
rules:
  # Empty windows count as 0, so this also fires, for every host, if Prometheus stops.
  - alert: HostSilent
    expr: up = 0
    for: 2m
    labels: { severity: page }
    annotations:
      summary: "{{ $labels.host }} sends no metrics"
  - alert: HostsShareName
    expr: targets > 1
    for: 5m
    labels: { severity: ticket }
    annotations:
      summary: "{{ $value }} targets count as {{ $labels.host }}: add a label of theirs to `host`"
---
topic: http-alerts
from: { topic: http-services }
rules:
  - alert: HighErrorRate
    expr: error_rate > 0.05 and requests >= 20
    for: 3m
    labels: { severity: ticket }
    annotations:
      summary: "{{ $values.errors }} of {{ $values.requests }} requests to {{ $labels.service }} failed"
  - alert: SlowRequests
    expr: p99_ms > 1000 and requests >= 20
    for: 5m
    labels: { severity: ticket }
    annotations:
      summary: "The p99 latency of {{ $labels.service }} is {{ $value }} ms"
  - alert: ServiceSilent
    expr: reports = 0                     # cumulative metrics are reported without requests too
    for: 5m
    labels: { severity: page }
    annotations:
      summary: "{{ $labels.service }} has stopped sending HTTP metrics"
# notify: [ops]                           # needs a receiver, as in settings/receivers.yaml
---
# At a burn rate of 1, the errors use up exactly the budget of an objective of 99.9 %.
# Each AVG has one row. With MAX, a dashboard's figure would show the peak of its time range.
topic: http-burn
description: How fast each service uses its error budget, over an hour and over five minutes.
sql: |
  WITH ranges AS (
    SELECT '1h' AS length, window_time AS t, service, metric, SUM(requests) AS requests,
      SUM(errors) / NULLIF(SUM(requests), 0) / 0.001 AS burn
    FROM TABLE(HOP(TABLE `http-services`, DESCRIPTOR(_timestamp),
      INTERVAL '1' MINUTE, INTERVAL '1' HOUR))
    GROUP BY window_start, window_end, window_time, service, metric
    UNION ALL
    SELECT '5m', window_time, service, metric, SUM(requests),
      SUM(errors) / NULLIF(SUM(requests), 0) / 0.001
    FROM TABLE(HOP(TABLE `http-services`, DESCRIPTOR(_timestamp),
      INTERVAL '1' MINUTE, INTERVAL '5' MINUTE))
    GROUP BY window_start, window_end, window_time, service, metric)
  SELECT service, metric,
    AVG(requests) FILTER (WHERE length = '1h') AS requests_1h,
    AVG(burn) FILTER (WHERE length = '1h') AS burn_1h,
    AVG(burn) FILTER (WHERE length = '5m') AS burn_5m
  FROM ranges
  GROUP BY service, metric, TUMBLE(t, INTERVAL '1' MINUTE)
---
topic: http-burn-alerts
from: { topic: http-burn }
rules:
  # At 14.4, an hour uses 2 % of a budget for 30 days. The short window ends the alert promptly.
  - alert: ErrorBudgetBurning
    expr: burn_1h > 14.4 and burn_5m > 14.4 and requests_1h >= 100
    labels: { severity: page }
    annotations:
      summary: "{{ $labels.service }} uses its error budget {{ $value }} times too fast"
# notify: [ops]
---
# Rate, errors, latency and the burn rate of an error budget per service, from OpenTelemetry's HTTP
# metrics, with alerts and a dashboard.
#
# It reads the histogram http.server.request.duration, and the older http.server.duration, which
# many instrumentations still send by default. The points can come over OTLP, or from a Prometheus
# that scrapes them and writes to the same topic. A service that sends several of these metrics has
# figures for each, because they count the same requests.
# Senders must report at least once a minute, as the SDKs do by default.
#
# A redundant pair of Prometheus servers must differ only in one of the `replica_labels`, or each
# request counts twice. A status has no series until its first request: `sparse_labels` are those in
# which such a series can differ from the older ones of its process.
#
# To try it (if the broker says that port 9644 is in use, give curl the port that it names):
#
#   streamgauge serve --set streamgauge.ingest.otlp.metrics.topic=metrics &
#   streamgauge topic create metrics
#   streamgauge apply -f examples/http-services.yaml
#   examples/recent.sh examples/data/otlp-metrics.jsonl | curl --json @- localhost:9644/v1/metrics
#   streamgauge consume http-alerts --from-beginning
topic: http-services
description: Requests, errors and latency per service and minute.
from: { topic: metrics }
time: { field: time, max_out_of_orderness: 15s }
allowed_lateness: auto
where: >
  name in ('http.server.request.duration', 'http_server_request_duration_seconds',
           'http_server_request_duration_seconds_bucket',
           'http.server.duration', 'http_server_duration_milliseconds',
           'http_server_duration_milliseconds_bucket')
group_by:
  service: service
  metric: name
  convention: if(name like '%request%', 'stable', 'old')   # in seconds, and in milliseconds
window: { tumbling: 1m }
configs: { compression.type: gzip }
aggregate:
  reports: count(*)
  latency: >                              # for rollups: histogram_merge(latency)
    histogram_increase(*, replica_labels => 'replica, prometheus_replica, __replica__',
      sparse_labels => 'http*, error*, url*, net*, server*')
  requests: histogram_count(latency)
  per_second: requests / 60
  # Unlike attributes['…'], json_value gives no warning about a name that no record has.
  errors: >
    histogram_count(
      histogram_increase(*, replica_labels => 'replica, prometheus_replica, __replica__',
        sparse_labels => 'http*, error*, url*, net*, server*')
      filter (where coalesce(
        json_value(attributes, '$["http.response.status_code"]'),
        json_value(attributes, '$["http.status_code"]'),
        json_value(attributes, '$.http_response_status_code'),
        json_value(attributes, '$.http_status_code')) like '5%'))
  error_rate: errors / nullif(requests, 0)
  p50_ms: histogram_quantile(0.5, latency) * if(convention = 'old', 1, 1000)
  p99_ms: histogram_quantile(0.99, latency) * if(convention = 'old', 1, 1000)
  within_250ms: histogram_fraction(0, if(convention = 'old', 250, 0.25), latency)
---
# Cards that moved faster than a plane between two payments in a row.
#
# Payments without a place are left out. `geo_distance` gives kilometres, and `_time` milliseconds.
# docs/jobs/patterns.md has a timeline.
#
# To try it:
#
#   streamgauge topic create card-events
#   examples/recent.sh examples/data/card-events.jsonl | streamgauge produce card-events
#   streamgauge apply -f examples/impossible-travel.yaml
#   streamgauge consume impossible-travel --from-beginning
topic: impossible-travel
description: Cards that moved faster than a plane between two payments in a row.
from: { topic: card-events }
time: { field: time, max_out_of_orderness: 5s, idle_timeout: 5s }
where: lat is not null
pattern:
  by: [card]
  strict: true
  sequence:
    - a: true
    - b: geo_distance(a.lat, a.lon, lat, lon) > 50 + 900 * (_time - a._time) / 3600000
  within: 1d
  after_match: to next
select: { card: card, left: a.country, reached: b.country, minutes: (b._time - a._time) / 60000 }
---
topic: lag-alerts
from: { topic: consumer-lag }
rules:
  - alert: ConsumerLag
    expr: lag > 1000
    for: 2m
    annotations:
      summary: "{{ $labels.consumer }} is {{ $value }} records behind in {{ $labels.topic }}"
# notify: [ops]                          # needs a receiver, as in settings/receivers.yaml
---
topic: last-week-alerts
from: { topic: orders-last-week }
forget_after: 7d  # the default of one day would resolve the alert during a longer outage
rules:
  - alert: OrdersHalved
    expr: orders < last_week / 2 and last_week >= 20
    no_data: keep  # an hour without any order must not resolve the alert
    labels: { severity: ticket }
    annotations:
      summary: "{{ $labels.shop }} had {{ $value }} orders, and {{ $values.last_week }} a week ago"
---
topic: nginx-alerts
from: { topic: nginx-requests }
rules:
  - alert: ServerErrors
    expr: failed > 0.2 * requests
    annotations:
      summary: "{{ $values.failed }} of {{ $values.requests }} requests to {{ $labels.path }} failed"
---
topic: nginx-paths
description: Requests and server errors per path and minute.
from: { topic: nginx-access, format: access_log }
time: { field: time, max_out_of_orderness: 5s }
allowed_lateness: auto
where: status not between 400 and 499     # scanners ask for endless paths that do not exist
group_by: [path]
window: { tumbling: 1m }
aggregate:
  requests: count(*)
  server_errors: count_if(status >= 500)
---
# nginx's access log: requests and server errors per path and minute.
#
# The lines have the format "combined", with $request_time added at the end. That is extra[1].
#
# To try it:
#
#   streamgauge topic create nginx-access --partitions 1
#   streamgauge apply -f examples/recipes/nginx.yaml
#   examples/recent.sh examples/data/nginx-access.log | streamgauge produce nginx-access
#   streamgauge consume nginx-requests --from-beginning
#   streamgauge consume nginx-alerts --from-beginning
topic: nginx-requests
from: { topic: nginx-access, format: access_log }
time: { field: time, max_out_of_orderness: 5s }
allowed_lateness: auto
group_by: [path]                         # NULL for a request that is not HTTP
window: { tumbling: 1m }
aggregate:
  requests: count(*)
  failed: count_if(status >= 500)
  bytes: sum(bytes)
  slowest_seconds: max(extra[1])
---
# Traffic, errors and paths of an access log in nginx's default format, "combined".
topic: nginx-traffic
description: Requests, errors and bytes per minute.
from: { topic: nginx-access, format: access_log }
time: { field: time, max_out_of_orderness: 5s }
allowed_lateness: auto
window: { tumbling: 1m }
aggregate:
  requests: count(*)
  client_errors: count_if(status between 400 and 499)
  server_errors: count_if(status >= 500)
  error_rate: server_errors / nullif(requests, 0)
  sent_bytes: sum(bytes)
  clients: approx_count_distinct(client)
---
topic: nginx-traffic-alerts
from: { topic: nginx-traffic }
rules:
  # The minimum keeps a single failure in a quiet night from paging.
  - alert: ServerErrors
    expr: error_rate > 0.05 and server_errors >= 5
    labels: { severity: page }
    annotations:
      summary: "{{ $values.server_errors }} of {{ $values.requests }} requests failed in a minute"
---
topic: order-change-alerts
from: { topic: order-changes }
rules:
  - alert: LargeOrder
    expr: largest > 1000
    annotations: { summary: "{{ $labels.shop }} got an order of {{ $value }}" }
---
# Debezium's changes of a table of orders: new and deleted orders per shop and minute.
#
# Each record is Kafka Connect's envelope of a schema and a payload. The schema says that "B8Y=" is
# the price 19.90. The time is that of the commit, which deletes have too. PostgreSQL sends the old
# row of a delete only for a table with REPLICA IDENTITY FULL.
#
# To try it:
#
#   streamgauge topic create db.public.orders --partitions 1
#   streamgauge apply -f examples/recipes/debezium.yaml
#   examples/recent.sh examples/data/debezium-orders.jsonl | streamgauge produce db.public.orders
#   streamgauge consume order-changes --from-beginning
#   streamgauge consume order-change-alerts --from-beginning
topic: order-changes
from: { topic: db.public.orders, format: connect_json }
time:
  field: coalesce(nullif(source.ts_ms, 0), ts_ms)  # some snapshots have no time of a commit
  unit: ms
  max_out_of_orderness: 5s
allowed_lateness: auto
group_by:
  shop: coalesce(after.shop, before.shop)
window: { tumbling: 1m }
aggregate:
  created: count_if(op = 'c')
  deleted: count_if(op = 'd')
  revenue: sum(after.price) filter (where op = 'c')
  largest: max(after.price)
---
# An alert for a shop that has less than half the orders of the same hour a week ago.
#
# The frame goes by time, so hours without orders do not shift it. A week is 168 hours, also across
# a change of the clocks. An hour without any order has no row: shop-orders.yaml alerts on that.
#
# To try it (`last_week` is NULL until there is a week of orders):
#
#   streamgauge topic create orders --partitions 4
#   streamgauge apply -f examples/orders-last-week.yaml
#   streamgauge produce orders < examples/data/orders.jsonl
#   streamgauge consume orders-last-week --from-beginning
topic: orders-last-week
description: Paid orders per shop and hour, beside those of a week before.
time: { max_out_of_orderness: 5s }
allowed_lateness: auto
sql: |
  SELECT shop, orders, SUM(orders) OVER week_ago AS last_week
  FROM (SELECT shop, window_time, COUNT(*) AS orders
        FROM TUMBLE(TABLE orders, DESCRIPTOR(order_time), INTERVAL '1' HOUR)
        WHERE status = 'paid'
        GROUP BY shop, window_start, window_end, window_time)
  WINDOW week_ago AS (PARTITION BY shop ORDER BY window_time
                      RANGE BETWEEN INTERVAL '7' DAY PRECEDING AND INTERVAL '7' DAY PRECEDING)
---
# Orders and revenue per shop and country, minute by minute.
#
# Orders look like this. `order_time` is when the customer paid; a result waits 5 s for orders that
# are out of order, and a later one revises it:
#
#   {"shop":"amber","customer":{"country":"NL"},"amount":19.90,"status":"paid","order_time":"2026-01-01T12:00:03.250Z"}
#
# To try it:
#
#   streamgauge topic create orders --partitions 4
#   streamgauge apply -f examples/orders-per-minute.yaml
#   examples/recent.sh examples/data/orders.jsonl | streamgauge produce orders
#   streamgauge consume orders-per-minute --from-beginning --key-separator ' '
topic: orders-per-minute
partitions: 4
from: { topic: orders, format: json }
time: { field: order_time, max_out_of_orderness: 5s, idle_timeout: 10s }
allowed_lateness: auto
where: status = 'paid'
group_by: [shop, country: customer.country]
window: { tumbling: 1m }
aggregate:
  orders: count(*)
  revenue: sum(amount)
  mean_amount: avg(amount)
late: { topic: orders-late }
---
topic: otel-filesystem-alerts
from: { topic: otel-filesystems }
rules:
  - alert: DiskAlmostFull
    expr: used_ratio > 0.95
    for: 5m
    labels: { severity: page }
    annotations:
      summary: "{{ $labels.mountpoint }} of {{ $labels.host }} is almost full"
---
topic: otel-filesystems
description: The share of each file system's space that is in use.
from: { topic: otlp_metrics, format: otlp }
time: { field: time, max_out_of_orderness: 15s }
allowed_lateness: auto
where: >
  name = 'system.filesystem.usage'
  and coalesce(attributes ->> 'mode', attributes ->> 'system.filesystem.mode') is distinct from 'ro'
group_by:
  host: resource ->> 'host.name'
  mountpoint: coalesce(attributes ->> 'mountpoint', attributes ->> 'system.filesystem.mountpoint')
window: { hopping: 2m, every: 1m }
aggregate:
  used_bytes: >
    last_value(value)
      filter (where coalesce(attributes ->> 'state', attributes ->> 'system.filesystem.state') = 'used')
  free_bytes: >
    last_value(value)
      filter (where coalesce(attributes ->> 'state', attributes ->> 'system.filesystem.state') = 'free')
  used_ratio: used_bytes / nullif(used_bytes + free_bytes, 0)
---
topic: otel-host-alerts
from: { topic: otel-hosts }
rules:
  - alert: HostSilent
    expr: points = 0
    for: 2m
    labels: { severity: page }
    annotations:
      summary: "{{ $labels.host }} sends no metrics"
  - alert: HostCpuBusy
    expr: cpu_ratio > 0.9
    for: 15m
    labels: { severity: ticket }
    annotations:
      summary: "{{ $labels.host }} uses {{ $value }} of its CPU time"
  - alert: HostMemoryLow
    expr: memory_ratio > 0.9
    for: 5m
    recover: memory_ratio < 0.85
    labels: { severity: page }
    annotations:
      summary: "{{ $labels.host }} uses {{ $value }} of its memory"
---
# CPU, memory and disk space of each host, from the Collector's receiver of host metrics.
#
# The receiver calls an attribute `state` that newer conventions give three names, hence `coalesce`.
# Windows span two minutes, so that none is empty at a collection interval of up to a minute.
topic: otel-hosts
description: The shares of CPU time and of memory that are in use.
from: { topic: otlp_metrics, format: otlp }
time: { field: time, max_out_of_orderness: 15s }
allowed_lateness: auto
where: name in ('system.cpu.time', 'system.memory.usage')
group_by:
  host: resource ->> 'host.name'
window: { hopping: 2m, every: 1m }
aggregate:
  points: count(*)
  cpu_ratio: >
    1 - increase(value, _key)
      filter (where coalesce(attributes ->> 'state', attributes ->> 'cpu.mode') = 'idle')
    / nullif(increase(value, _key) filter (where name = 'system.cpu.time'), 0)
  memory_ratio: >
    sum(value)
      filter (where coalesce(attributes ->> 'state', attributes ->> 'system.memory.state') = 'used')
    / sum(value)
      filter (where coalesce(attributes ->> 'state', attributes ->> 'system.memory.state')
        in ('used', 'free', 'cached', 'buffered'))
---
topic: otel-log-alerts
from: { topic: otel-logs }
rules:
  - alert: ManyErrorLogs
    expr: errors >= 20
    for: 2m
    labels: { severity: ticket }
    annotations:
      summary: "{{ $labels.service }} logged {{ $value }} errors in a minute"
---
# The log records of each service, and the errors among them.
#
# Lines that the Collector reads from files have a severity only if an operator parses it.
topic: otel-logs
description: Log records and errors per service and minute.
from: { topic: otlp_logs, format: otlp }
time: { field: time, max_out_of_orderness: 15s }
allowed_lateness: auto
group_by: [service]
window: { tumbling: 1m }
aggregate:
  logs: count(*)
  errors: count_if(severity in ('ERROR', 'FATAL'))
---
topic: otel-route-alerts
from: { topic: otel-routes }
rules:
  - alert: RouteFails
    expr: error_rate > 0.05 and errors >= 5
    labels: { severity: page }
    annotations:
      summary: >-
        {{ $values.errors }} of {{ $values.requests }} requests to {{ $labels.route }} of
        {{ $labels.service }} failed
  - alert: RouteSlow
    expr: p99_ms > 1000 and requests >= 20
    for: 5m
    labels: { severity: ticket }
    annotations:
      summary: "The p99 latency of {{ $labels.route }} of {{ $labels.service }} is {{ $value }} ms"
---
topic: otel-routes
description: The same for each route.
from: { topic: otlp_spans, format: otlp }
time: { field: time, max_out_of_orderness: 15s }
allowed_lateness: auto
where: kind in ('server', 'consumer')
distinct: { by: [trace_id, span_id], within: 10m }
group_by: [service, route: name]                    # such as GET /orders/{id}
window: { tumbling: 1m }
aggregate:
  requests: count(*)
  errors: count_if(status = 'error')
  error_rate: errors / nullif(requests, 0)
  p99_ms: approx_percentile(duration_ms, 0.99)
---
# Rate, errors and latency of each service and route, from spans.
#
# A service has one server or consumer span for each request that it handles. If spans are sampled,
# so are the counts. A service without requests has no errors, so a quiet night raises no alert.
topic: otel-services
description: Requests, errors and latency per service and minute.
from: { topic: otlp_spans, format: otlp }
time: { field: time, max_out_of_orderness: 15s }    # SDKs export every 5 s
allowed_lateness: auto
where: kind in ('server', 'consumer')
distinct: { by: [trace_id, span_id], within: 10m }  # an exporter may send a batch twice
group_by: [service]
window: { tumbling: 1m }
aggregate:
  requests: count(*)
  per_second: requests / 60
  errors: count_if(status = 'error')
  error_rate: errors / nullif(requests, 0)
  p50_ms: approx_percentile(duration_ms, 0.5)
  p99_ms: approx_percentile(duration_ms, 0.99)
---
topic: otlp-alerts
from: { topic: otlp-errors }
rules:
  - alert: MostlyErrors
    expr: errors > 0.5 * logs
    annotations: { summary: "{{ $labels.service }} logged {{ $value }} errors in a minute" }
---
# OpenTelemetry's logs, as the Collector's Kafka exporter writes them, in protobuf or JSON.
#
# Each log record of a batch becomes a row. `streamgauge init opentelemetry` has more such jobs.
#
# To try it:
#
#   streamgauge topic create otlp-logs --partitions 1
#   streamgauge apply -f examples/recipes/opentelemetry.yaml
#   examples/recent.sh examples/data/otlp-logs.jsonl | streamgauge produce otlp-logs
#   streamgauge consume otlp-errors --from-beginning
#   streamgauge consume otlp-alerts --from-beginning
topic: otlp-errors
from: { topic: otlp-logs, format: otlp }
time: { field: time, max_out_of_orderness: 30s }
allowed_lateness: auto
group_by: [service]
window: { tumbling: 1m }
aggregate:
  logs: count(*)
  errors: count_if(severity in ('ERROR', 'FATAL'))
  failed_requests: count_if(attributes['http.response.status_code'] >= 400)
---
# How often people view each page, and how long they stay, every ten seconds.
#
# Views look like this. `viewed_at` is in milliseconds since the epoch:
#
#   {"page":"/shoes","visitor":"v17","seconds":12.5,"bot":false,"viewed_at":1767268803250}
#
# To try it:
#
#   streamgauge topic create views --partitions 2
#   streamgauge apply -f examples/page-views.yaml
#   examples/recent.sh examples/data/views.jsonl | streamgauge produce views
#   streamgauge consume page-views --from-beginning
topic: page-views
description: Views by people, and how long they stayed, per page and ten seconds.
from: { topic: views, format: json }
time: { field: viewed_at, unit: ms, max_out_of_orderness: 2s, idle_timeout: 5s }
allowed_lateness: auto
where: bot IS NOT TRUE
group_by: [page]
window: { tumbling: 10s }
aggregate:
  views: count(*)
  mean_seconds: avg(seconds)
  longest_seconds: max(seconds)
---
topic: payment-alerts
from: { topic: declined-payments }
rules:
  - alert: PaymentsDeclined
    expr: declined_ratio > 0.1 and payments >= 20
    for: 5m
    labels: { severity: ticket }
    annotations:
      summary: "{{ $values.declined }} of {{ $values.payments }} payments were declined"
  - alert: PaymentsDeclined
    expr: declined_ratio > 0.3 and payments >= 20
    labels: { severity: page }
    annotations:
      summary: "{{ $values.declined }} of {{ $values.payments }} payments were declined"
---
# Cards that are used as thieves use them: in several countries at once, or tried out with many small
# payments.
#
# Payments look like this:
#
#   {"card":"c-881","country":"NL","amount":1.00,"approved":false,"time":"2026-01-01T12:00:03Z"}
#
# A card is reported for every stretch of ten minutes in which it was used in two or more countries,
# or declined five times. Such a stretch begins every minute. With `emit: on_change` the first result
# comes with the payment that makes it, not at the end of the stretch.
#
# To try it:
#
#   streamgauge topic create payments --partitions 2
#   streamgauge apply -f examples/payment-fraud.yaml
#   examples/recent.sh examples/data/payments.jsonl | streamgauge produce payments
#   streamgauge consume payment-fraud --from-beginning
topic: payment-fraud
description: Cards that were used in several countries, or declined often, within ten minutes.
from: { topic: payments, format: json }
time: { field: time, max_out_of_orderness: 5s, idle_timeout: 5s }
allowed_lateness: auto
group_by: [card]
window: { hopping: 10m, every: 1m }
aggregate:
  payments: count(*)
  countries: count(distinct country)
  declined: count(*) filter (where not approved)
  amount: sum(amount) filter (where approved)
having: countries >= 2 OR declined >= 5
emit: on_change
---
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
# Purchases of each hour, by the campaign that led to them and by country.
#
# A purchase counts for a campaign if its session came from there at most 30 minutes before. The
# country is looked up in a table. docs/jobs/joins.md has a timeline.
#
# To try it:
#
#   now=$(date +%s)
#   streamgauge topic create customers --config cleanup.policy=compact
#   streamgauge produce customers --key-separator = < examples/data/customers.txt
#   streamgauge topic create clicks
#   examples/recent.sh -w 3600 -n $now examples/data/clicks.jsonl | streamgauge produce clicks
#   streamgauge topic create purchases
#   examples/recent.sh -w 3600 -n $now examples/data/purchases.jsonl | streamgauge produce purchases
#   streamgauge apply -f examples/purchases-by-campaign.yaml
#   streamgauge consume purchases-by-campaign --from-beginning
topic: purchases-by-campaign
description: Purchases of each hour, by the campaign that led to them and by country.
from: { topic: clicks, as: c }
join:
  - { topic: purchases, as: p, on: c.session = p.session, within: { before: 0s, after: 30m } }
  - { table: customers, as: u, on: c.user = u.key, type: left }
time: { field: time, max_out_of_orderness: 5s, idle_timeout: 5s }
allowed_lateness: auto
where: c.action = 'landing'
group_by: [campaign: c.campaign, country: u.country]
window: { tumbling: 1h }
aggregate:
  purchases: count(*)
  revenue: sum(p.amount)
---
# Error rate and response times per service over the last minute, every ten seconds.
#
# Request logs look like this. The event time is the timestamp of the Kafka record, so the log line
# needs none:
#
#   {"service":"checkout","status":200,"duration_ms":31.4}
#
# To try it:
#
#   streamgauge topic create requests --partitions 2
#   streamgauge apply -f examples/request-health.yaml
#   streamgauge produce requests < examples/data/requests.jsonl
#   streamgauge consume request-health --from-beginning
topic: request-health
description: Requests, failures and response times per service over the last minute.
from: { topic: requests, format: json }
time: { max_out_of_orderness: 2s, idle_timeout: 5s }
allowed_lateness: auto
group_by: [service]
window: { hopping: 1m, every: 10s }
aggregate:
  requests: count(*)
  failed: count(*) filter (where status >= 500)
  error_rate: failed / requests
  mean_ms: avg(duration_ms)
  p99_ms: approx_percentile(duration_ms, 0.99)
  slowest_ms: max(duration_ms)
---
# Revenue per shop every five seconds, for a screen on the wall.
#
# This reads the same orders as orders-per-minute.yaml, but waits only 2 s for late ones. So results
# come sooner, and more orders are too late for them. Orders that cannot be read (not JSON, an amount
# that is not a number, no order_time) go to a topic of their own.
#
# To try it:
#
#   streamgauge topic create orders --partitions 4
#   streamgauge apply -f examples/revenue-live.yaml
#   while sleep 0.1; do
#     echo '{"shop":"amber","amount":19.90,"status":"paid","order_time":'$(date +%s)'}'
#   done | streamgauge produce orders
#   streamgauge consume revenue-live       # in a second terminal
topic: revenue-live
description: Paid orders and revenue per shop, every five seconds.
from: { topic: orders, format: json }
time: { field: order_time, max_out_of_orderness: 2s, idle_timeout: 5s }
allowed_lateness: auto
where: status = 'paid'
group_by: [shop]
window: { tumbling: 5s }
aggregate:
  orders: count(*)
  revenue: sum(amount)
dead_letter: { topic: orders-unreadable }
---
# Temperatures per sensor and minute, with sensors that have fallen silent.
#
# Measurements look like this:
#
#   {"sensor":"hall-3","celsius":21.4,"time":"2026-01-01T12:00:03Z"}
#
# With `empty: zero`, a sensor that has sent something within the last ten minutes has a result
# for every minute. If `measurements` is 0, it has fallen silent.
#
# To try it:
#
#   streamgauge topic create measurements --partitions 2
#   streamgauge apply -f examples/sensors.yaml
#   examples/recent.sh examples/data/measurements.jsonl | streamgauge produce measurements
#   streamgauge consume sensors --from-beginning
topic: sensors
description: Temperatures per sensor and minute; no measurements mean a silent sensor.
from: { topic: measurements, format: json }
time: { field: time, max_out_of_orderness: 5s, idle_timeout: 5s }
allowed_lateness: auto
group_by: [sensor]
window: { tumbling: 1m }
aggregate:
  measurements: count(*)
  celsius: avg(celsius)
  coldest: min(celsius)
  warmest: max(celsius)
  last: last_value(celsius)
empty: zero
forget_after: 10m
---
topic: service-alerts
from: { topic: service-health }
rules:
  - alert: HighErrorRate
    expr: error_rate > 0.05 and requests >= 5
    annotations:
      summary: "{{ $values.errors }} of {{ $values.requests }} requests to {{ $labels.service }} failed"
---
# Request rate, errors and p99 latency per service from OpenTelemetry spans, with an alert.
#
# The broker writes each span that it receives over OTLP as a flat record:
#
#   {"time":"2026-01-01T12:00:03.041000000Z","service":"checkout","name":"POST /pay",
#    "kind":"server","duration_ms":41.0,"status":"unset","attributes":{…},"resource":{…},…}
#
# To try it (if the broker says that port 9644 is in use, give curl the port that it names):
#
#   streamgauge serve --set streamgauge.ingest.otlp.traces.topic=spans &
#   streamgauge topic create spans
#   streamgauge apply -f examples/service-health.yaml examples/dashboards/services.yaml
#   examples/recent.sh examples/data/otlp-spans.jsonl | curl --json @- localhost:9644/v1/traces
#   streamgauge consume service-health --from-beginning
topic: service-health
description: Requests, errors and latency per service and minute, from spans.
from: { topic: spans }
time: { field: time, max_out_of_orderness: 15s }  # SDKs export every 5 s
allowed_lateness: auto
where: kind in ('server', 'consumer')             # one span for each request that a service handles
group_by: [service]
window: { tumbling: 1m }
aggregate:
  requests: count(*)
  per_second: requests / 60
  errors: count_if(status = 'error')
  error_rate: errors / requests
  p99_ms: approx_percentile(duration_ms, 0.99)
---
topic: service-request-alerts
from: { topic: service-requests }
rules:
  - alert: ServiceFails
    expr: error_rate > 0.05 and errors >= 5
    labels: { severity: page }
    annotations:
      summary: "{{ $values.errors }} of {{ $values.requests }} requests to {{ $labels.service }} failed"
  - alert: ServiceSlow
    expr: p99_ms > 1000 and requests >= 20
    for: 5m
    labels: { severity: ticket }
    annotations:
      summary: "The p99 latency of {{ $labels.service }} is {{ $value }} ms"
  - alert: ServiceSilent
    expr: samples = 0                     # a service without requests is still scraped
    for: 5m
    labels: { severity: ticket }
    annotations:
      summary: "{{ $labels.service }} has no HTTP metrics any more"
---
# Rate, errors and latency of each service that exposes OpenTelemetry's HTTP histogram to Prometheus.
#
# A redundant pair of servers must differ only in one of the `replica_labels`, or each request counts
# twice. A status has no series until its first request: `sparse_labels` are those in which such a
# series can differ from the older ones of its process.
topic: service-requests
description: Requests, errors and latency per service and minute.
from: { topic: samples }
time: { field: time, max_out_of_orderness: 15s }
allowed_lateness: auto
where: name in ('http_server_request_duration_seconds', 'http_server_request_duration_seconds_bucket')
group_by: [service]                       # the name of the scrape job
window: { tumbling: 1m }
configs: { compression.type: gzip }
aggregate:
  samples: count(*)
  latency: >
    histogram_increase(*, replica_labels => 'replica, prometheus_replica, __replica__',
      sparse_labels => 'http*, error*, url*, net*, server*')
  requests: histogram_count(latency)
  per_second: requests / 60
  errors: >
    histogram_count(
      histogram_increase(*, replica_labels => 'replica, prometheus_replica, __replica__',
        sparse_labels => 'http*, error*, url*, net*, server*')
      filter (where attributes ->> 'http_response_status_code' like '5%'))
  error_rate: errors / nullif(requests, 0)
  p50_ms: histogram_quantile(0.5, latency) * 1000
  p99_ms: histogram_quantile(0.99, latency) * 1000
---
# Alerts on the orders of each shop and country.
#
# The rules are judged on the results of orders-per-minute.yaml: once a minute for each shop and
# country, also if there were no orders. A group is known from its first order on.
#
# To try it:
#
#   streamgauge topic create orders --partitions 4
#   streamgauge apply -f examples/orders-per-minute.yaml examples/shop-alerts.yaml
#   examples/recent.sh examples/data/orders.jsonl | streamgauge produce orders
#   streamgauge consume shop-alerts --from-beginning
topic: shop-alerts
description: Shops that take too little or nothing, or have fewer orders than usual.
from: { topic: orders-per-minute }
rules:
  - alert: RevenueDropped
    expr: revenue < 20
    for: 2m                              # for two windows in a row
    keep_firing_for: 2m
    recover: revenue > 40                # between 20 and 40, the alert stays as it is
    labels: { severity: page }
    annotations:
      summary: "{{ $labels.shop }} took {{ $value }} in a minute in {{ $labels.country }}"
  - alert: OrdersStopped
    expr: orders = 0
    for: 5m
    labels: { severity: ticket }
    annotations:
      summary: "No orders from {{ $labels.country }} in {{ $labels.shop }}"
  - alert: UnusualOrders
    anomaly: { of: orders, direction: below, season: 1w }   # needs a week and a half day to learn
    for: 5m
    annotations:
      summary: "{{ $value }} orders in {{ $labels.shop }}, and {{ $values.usual }} are usual"
# notify: [ops]                          # needs a receiver, as in settings/receivers.yaml
---
topic: shop-hours-alerts
from: { topic: shop-orders }
forget_after: 7d  # the default of one day would forget a shop whose outage lasts longer
rules:
  - alert: NoOrders
    expr: orders = 0 and hour(convert_tz(window_start, 'UTC', 'Europe/Berlin')) between 9 and 19
    for: 15m
    labels: { severity: page }
    annotations:
      summary: "{{ $labels.shop }} is open, and gets no orders"
---
# An alert for a shop without orders, between 09:00 and 20:00 local time.
#
# The alert resolves after 20:00 even if orders are still missing, and fires again the next morning.
# To keep it firing until orders return, remove the hours from `expr`, and set
# `active_time_intervals` on its route instead. It then also fires in quiet nights, but is muted.
#
# To try it (within those hours, the alert fires some 20 minutes after the sample):
#
#   streamgauge topic create orders --partitions 4
#   streamgauge apply -f examples/shop-orders.yaml
#   examples/recent.sh -w 300 examples/data/orders.jsonl | streamgauge produce orders
#   streamgauge consume shop-orders --from-beginning
topic: shop-orders
description: Paid orders per shop, in five minutes.
from: { topic: orders }
time: { field: order_time, max_out_of_orderness: 5s }
allowed_lateness: auto
where: status = 'paid'
group_by: [shop]
window: { tumbling: 5m }
aggregate: { orders: count(*) }
---
topic: shop-pages
description: Views per page and minute.
from: { topic: views }
time: { field: time }
group_by: [page]
window: { tumbling: 1m }
aggregate:
  views: count(*)
---
# Orders and revenue. An order looks like this, with the status paid or failed:
#
#   {"time":"2026-01-01T12:00:09Z","id":"A-1001","country":"NL","amount":19.90,"status":"paid"}
topic: shop-sales
description: Orders, failed payments and revenue per country and minute.
from: { topic: orders }
time: { field: time }
allowed_lateness: auto                       # a late order revises its minute
distinct: { by: [id, status], within: 1h }   # a retry may send an order twice
group_by: [country]
window: { tumbling: 1m }
aggregate:
  orders: count_if(status = 'paid')
  failed: count_if(status = 'failed')
  revenue: sum(amount) filter (where status = 'paid')
---
topic: shop-sales-alerts
from: { topic: shop-sales }
rules:
  # The minimum keeps a single failure in a quiet night from paging.
  - alert: PaymentsFail
    expr: failed > orders and failed >= 5
    labels: { severity: page }
    annotations:
      summary: "{{ $values.failed }} payments from {{ $labels.country }} failed in a minute"
  # This learns each time of the week, so it needs a week and a half day, and expects quiet nights.
  - alert: FewerOrdersThanUsual
    anomaly: { of: orders, direction: below, season: 1w }
    for: 10m
    labels: { severity: ticket }
    annotations:
      summary: "{{ $value }} orders from {{ $labels.country }}, and {{ $values.usual }} are usual"
---
# Visitors and the pages that they view. A view looks like this:
#
#   {"time":"2026-01-01T12:00:03Z","visitor":"v17","page":"/shoes"}
topic: shop-visitors
description: Views and visitors per minute.
from: { topic: views }
time: { field: time }
window: { tumbling: 1m }
aggregate:
  views: count(*)
  visitors: approx_count_distinct(visitor)
---
topic: ssh-alerts
from: { topic: ssh-failures }
rules:
  - alert: PasswordGuessing
    expr: failures >= 3
    annotations: { summary: "{{ $values.failures }} failed logins from {{ $labels.subnet }}" }
---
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
allowed_lateness: auto
where: app like 'sshd%' and message like 'Failed %'
group_by:
  # Clients choose the user's name, so the address is taken from the end of the line.
  subnet: ip_subnet(regexp_extract(message, '.* from (\S+) port \d+', 1), 24, 64)
window: { tumbling: 1m }
aggregate:
  failures: count(*)
  hosts: count(distinct host)
---
# Sensors that sent the same value five times in a row.
#
# The pattern is strict: any other value between them ends the partial match. docs/jobs/patterns.md
# has a timeline.
#
# To try it:
#
#   streamgauge topic create temperatures
#   examples/recent.sh examples/data/readings.jsonl | streamgauge produce temperatures
#   streamgauge apply -f examples/stuck-sensor.yaml
#   streamgauge consume stuck-sensor --from-beginning
topic: stuck-sensor
description: Sensors that sent the same value five times in a row.
from: { topic: temperatures }
time: { field: time, max_out_of_orderness: 5s, idle_timeout: 5s }
pattern:
  by: [sensor]
  strict: true
  sequence:
    - held: celsius is not null
    - same{4}: celsius = held.celsius
  within: 1h
select: { sensor: sensor, celsius: celsius, since: match_start }
---
# Alerts on the services of the shop.
#
# The rules are judged on the results of request-health.yaml: every ten seconds, for each service, on
# the requests of the last minute.
#
# To try it:
#
#   streamgauge topic create requests --partitions 2
#   streamgauge apply -f examples/request-health.yaml examples/system-alerts.yaml
#   streamgauge produce requests < examples/data/requests.jsonl
#   streamgauge consume system-alerts --from-beginning
topic: system-alerts
description: Services that fail, answer slowly, or are asked for nothing at all.
from: { topic: request-health }
rules:
  - alert: ServiceFails
    expr: error_rate > 0.2
    for: 10s
    recover: error_rate < 0.1
    labels: { severity: page }
    annotations:
      summary: "{{ $values.failed }} of {{ $values.requests }} requests to {{ $labels.service }} failed"
  - alert: ServiceSlow
    expr: p99_ms > 2000
    for: 1m
    labels: { severity: ticket }
    annotations:
      summary: "One in a hundred requests to {{ $labels.service }} takes {{ $value }} ms"
  - alert: ServiceSilent
    expr: requests = 0
    for: 1m
    labels: { severity: page }
    annotations:
      summary: "No request has come to {{ $labels.service }} for a while"
# notify: [ops]                          # needs a receiver, as in settings/receivers.yaml
---
topic: trip-alerts
from: { topic: trips-per-hour }
rules:
  - alert: MoreRefundsThanFares
    expr: fares < 0
    annotations: { summary: "Fares at {{ $labels.station }} sum to {{ $value }}" }
---
# A spreadsheet's CSV file of bicycle trips: distance and fares per station and hour.
#
# The header line is skipped. 01/02/2026 could be two days, so the times need a format, and they
# are local ones. With bad_values, a trip whose fare is "n/a" still counts.
#
# To try it:
#
#   streamgauge topic create trips --partitions 1
#   streamgauge apply -f examples/recipes/csv.yaml
#   examples/recent.sh -w 3600 examples/data/trips.csv | streamgauge produce trips
#   streamgauge consume trips-per-hour --from-beginning
#   streamgauge consume trip-alerts --from-beginning
topic: trips-per-hour
from:
  topic: trips
  format: { csv: [started, station, km: number, fare: number, member: boolean] }
  bad_values: null
time: { field: started, format: "dd/MM/yyyy HH:mm", time_zone: Asia/Kolkata }
group_by: [station]
window: { tumbling: 1h }
aggregate:
  trips: count(*)
  km: sum(km)
  fares: sum(fare)
---
# Alerts on the visitors of the shop.
#
# The rules are judged on the results of page-views.yaml: every ten seconds, for each page.
#
# To try it:
#
#   streamgauge topic create views --partitions 2
#   streamgauge apply -f examples/page-views.yaml examples/visitor-alerts.yaml
#   examples/recent.sh examples/data/views.jsonl | streamgauge produce views
#   streamgauge consume visitor-alerts --from-beginning
topic: visitor-alerts
description: Pages that nobody views any more, as when a link is broken.
from: { topic: page-views }
rules:
  - alert: PageDeserted
    expr: views = 0
    for: 5m
    labels: { severity: ticket }
    annotations:
      summary: "Nobody has viewed {{ $labels.page }} for five minutes"
# notify: [ops]                          # needs a receiver, as in settings/receivers.yaml
---
# Visits: which pages somebody viewed in one go, and what went into the basket.
#
# Views look like this. `added` is the price of an article that was put into the basket:
#
#   {"page":"/shoes","visitor":"v17","seconds":12.5,"added":59.90,"bot":false,"viewed_at":1767268803250}
#
# A visit ends after half a minute without a view, so that you see results soon. Half an hour is
# usual. If a late view joins two visits, their results are taken back, and one for the whole visit
# takes their place.
#
# To try it:
#
#   streamgauge topic create views --partitions 2
#   streamgauge apply -f examples/visitor-sessions.yaml
#   examples/recent.sh examples/data/views.jsonl | streamgauge produce views
#   streamgauge consume visitor-sessions --from-beginning
topic: visitor-sessions
description: Visits with their pages and their basket.
from: { topic: views, format: json }
time: { field: viewed_at, unit: ms, max_out_of_orderness: 2s, idle_timeout: 5s }
allowed_lateness: auto
where: bot IS NOT TRUE
group_by: [visitor]
window: { session: 30s, max: 12h }
aggregate:
  pages: count(*)
  entered_at: first_value(page)
  left_at: last_value(page)
  articles: count(added)
  basket: sum(added)
having: pages > 1
