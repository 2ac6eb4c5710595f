# The jobs of the examples in release 0.1.5, which clusters have stored. Never edit them.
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
topic: backups
description: Successful backups of the shop's database, per hour.
from: { topic: backup-reports }
time: processing
where: database = 'shop' and ok
window: { tumbling: 1h }
configs: { compression.type: zstd }
aggregate: { backups: count(*) }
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
topic: consumer-lag
description: The most records that a consumer group was behind in a minute.
from: { topic: __streamgauge_metrics }
time: { field: time, max_out_of_orderness: 10s }
allowed_lateness: auto
where: name = 'kafka_consumergroup_lag_sum'
group_by: { consumer: attributes.consumergroup, topic: attributes.topic }
window: { tumbling: 1m }
configs: { compression.type: zstd }
aggregate: { lag: max(value) }
---
topic: lag-alerts
from: { topic: consumer-lag }
rules:
  - alert: ConsumerLag
    expr: lag > 1000
    for: 2m
    annotations:
      summary: "{{ $labels.consumer }} is {{ $value }} records behind in {{ $labels.topic }}"
---
topic: dead-letters
description: The new records of each dead-letter topic, per minute.
from: { topic: __streamgauge_metrics }
time: { field: time, max_out_of_orderness: 10s }
allowed_lateness: auto
where: name = 'kafka_server_brokertopicmetrics_messagesin_total' and attributes.topic like 'dlq.%'
group_by: { topic: attributes.topic }
window: { tumbling: 1m }
configs: { compression.type: zstd }
aggregate:
  letters: increase(value, _key, start => start_time)
---
topic: dead-letter-alerts
from: { topic: dead-letters }
rules:
  - alert: DeadLetters
    expr: letters > 0
    keep_firing_for: 15m
    annotations:
      summary: "A share group has given up on records; see {{ $labels.topic }}"
---
topic: declined-payments
description: Payments and the share of declined ones, over the last five minutes.
from: { topic: payments }
time: { field: time, max_out_of_orderness: 5s }
allowed_lateness: auto
group_by: [country]
window: { hopping: 5m, every: 1m }
configs: { compression.type: zstd }
aggregate:
  payments: count(*)
  declined: count_if(not approved)
  declined_ratio: declined / payments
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
configs: { compression.type: zstd }
aggregate:
  readings: count(*)
  kwh: cast(sum(kwh) as decimal(12, 3))
---
topic: error-budget
description: The burn rate of each service, over five minutes and over an hour.
time: { max_out_of_orderness: 2s }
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
topic: failed-logins
description: Addresses with ten or more failed logins within five minutes.
from: { topic: logins, format: json }
time: { field: time, max_out_of_orderness: 5s, idle_timeout: 5s }
allowed_lateness: auto
where: NOT succeeded
group_by: [address]
window: { hopping: 5m, every: 1m }
configs: { compression.type: zstd }
aggregate:
  failed: count(*)
  users: count(distinct user)
  most_tried: top_k(user, 3)
having: failed >= 10
---
topic: hosts
description: 1 if node exporter has answered in the last two minutes.
from: { topic: samples }
time: { field: time, max_out_of_orderness: 30s }  # a scrape's timeout, and Prometheus' batching
allowed_lateness: auto                            # after an outage, its shards catch up unevenly
where: >
  name = 'node_exporter_build_info'
  or (name = 'up' and service in ('node', 'node-exporter', 'node_exporter'))
group_by:
  host: >
    array_join(array_append(regexp_extract_all(json_query(attributes, '$'),
      '"(?:agent|cluster|datacenter|dc|env|environment|host|hostname|monitor|region|site)": ?"(.*?)"'),
      coalesce(attributes ->> 'instance', resource ->> 'service.instance.id')), '/')
window: { hopping: 2m, every: 1m }
configs: { compression.type: zstd }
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
topic: host-usage
description: The shares of CPU time and of memory that are in use.
from: { topic: samples }
time: { field: time, max_out_of_orderness: 30s }
allowed_lateness: auto
where: >
  value is not null and name in
  ('node_cpu_seconds_total', 'node_memory_MemAvailable_bytes', 'node_memory_MemTotal_bytes')
group_by:
  host: >
    array_join(array_append(regexp_extract_all(json_query(attributes, '$'),
      '"(?:agent|cluster|datacenter|dc|env|environment|host|hostname|monitor|region|site)": ?"(.*?)"'),
      coalesce(attributes ->> 'instance', resource ->> 'service.instance.id')), '/')
window: { hopping: 5m, every: 1m }
configs: { compression.type: zstd }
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
topic: host-filesystems
description: The space and the inodes of each file system.
from: { topic: samples }
time: { field: time, max_out_of_orderness: 30s }
allowed_lateness: auto
where: >
  value is not null and name like 'node_filesystem_%'
  and attributes.fstype not in ('tmpfs', 'ramfs', 'squashfs', 'erofs', 'iso9660')
group_by:
  host: >
    array_join(array_append(regexp_extract_all(json_query(attributes, '$'),
      '"(?:agent|cluster|datacenter|dc|env|environment|host|hostname|monitor|region|site)": ?"(.*?)"'),
      coalesce(attributes ->> 'instance', resource ->> 'service.instance.id')), '/')
  mountpoint: attributes.mountpoint
window: { hopping: 2m, every: 1m }
configs: { compression.type: zstd }
aggregate:
  used_ratio: >
    1 - free_bytes / nullif(last_value(value) filter (where name = 'node_filesystem_size_bytes'), 0)
  free_bytes: last_value(value) filter (where name = 'node_filesystem_avail_bytes')
  inodes_ratio: >
    1 - last_value(value) filter (where name = 'node_filesystem_files_free')
    / nullif(last_value(value) filter (where name = 'node_filesystem_files'), 0)
  read_only: last_value(value) filter (where name = 'node_filesystem_readonly')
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
topic: host-forecast
description: The free space in four hours, if it goes on as in the last hour.
from: { topic: samples }
time: { field: time, max_out_of_orderness: 30s }
allowed_lateness: 10m
where: >
  value is not null and name = 'node_filesystem_avail_bytes'
  and attributes.fstype not in ('tmpfs', 'ramfs', 'squashfs', 'erofs', 'iso9660')
distinct: { by: [_key, time], within: 75m }  # a copy of a sample would tilt the line
group_by:
  host: >
    array_join(array_append(regexp_extract_all(json_query(attributes, '$'),
      '"(?:agent|cluster|datacenter|dc|env|environment|host|hostname|monitor|region|site)": ?"(.*?)"'),
      coalesce(attributes ->> 'instance', resource ->> 'service.instance.id')), '/')
  mountpoint: attributes.mountpoint
window: { hopping: 1h, every: 1m }
configs: { compression.type: zstd }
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
topic: host-disks
description: The throughput of each disk, and the share of time in which it is busy.
from: { topic: samples }
time: { field: time, max_out_of_orderness: 30s }
allowed_lateness: auto
where: >
  value is not null and name in
  ('node_disk_read_bytes_total', 'node_disk_written_bytes_total', 'node_disk_io_time_seconds_total')
group_by:
  host: >
    array_join(array_append(regexp_extract_all(json_query(attributes, '$'),
      '"(?:agent|cluster|datacenter|dc|env|environment|host|hostname|monitor|region|site)": ?"(.*?)"'),
      coalesce(attributes ->> 'instance', resource ->> 'service.instance.id')), '/')
  device: attributes.device
window: { hopping: 5m, every: 1m }
configs: { compression.type: zstd }
aggregate:
  read_bytes_per_second: >
    rate(value, replica => _key) filter (where name = 'node_disk_read_bytes_total')
  written_bytes_per_second: >
    rate(value, replica => _key) filter (where name = 'node_disk_written_bytes_total')
  busy_ratio: rate(value, replica => _key) filter (where name = 'node_disk_io_time_seconds_total')
---
topic: host-network
description: The traffic and the errors of each network interface.
from: { topic: samples }
time: { field: time, max_out_of_orderness: 30s }
allowed_lateness: auto
where: >
  value is not null and name like 'node_network_%_total'
  and attributes.device <> 'lo' and attributes.device not like 'veth%'
group_by:
  host: >
    array_join(array_append(regexp_extract_all(json_query(attributes, '$'),
      '"(?:agent|cluster|datacenter|dc|env|environment|host|hostname|monitor|region|site)": ?"(.*?)"'),
      coalesce(attributes ->> 'instance', resource ->> 'service.instance.id')), '/')
  device: attributes.device
window: { hopping: 5m, every: 1m }
configs: { compression.type: zstd }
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
dashboard: hosts
title: Hosts
charts:
  - { topic: host-usage, column: cpu_ratio, unit: ratio, title: CPU in use }
  - { topic: host-usage, column: memory_ratio, unit: ratio, title: Memory in use }
  - { topic: host-filesystems, column: used_ratio, unit: ratio, title: Disk space in use }
  - { topic: host-forecast, column: free_in_4h_bytes, unit: bytes,
      title: Free disk space in four hours }
  - { topic: host-disks, column: read_bytes_per_second, unit: bytes, title: Disk reads per second }
  - { topic: host-disks, column: written_bytes_per_second, unit: bytes,
      title: Disk writes per second }
  - { topic: host-network, column: received_bytes_per_second, unit: bytes,
      title: Received per second }
  - { topic: host-network, column: sent_bytes_per_second, unit: bytes, title: Sent per second }
  - { topic: hosts, column: up, title: Answering, size: wide }
---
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
configs: { compression.type: zstd }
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
---
dashboard: http-services
title: HTTP services
charts:
  - { topic: http-services, column: per_second, title: Requests per second, size: wide }
  - { topic: http-services, column: error_rate, unit: ratio }
  - { topic: http-services, column: p99_ms, unit: milliseconds, title: p99 latency }
  - { topic: http-services, column: p50_ms, unit: milliseconds, title: Median latency }
  - { topic: http-services, column: within_250ms, unit: ratio,
      title: Share of requests within 250 ms }
  - { topic: http-burn, column: burn_1h, title: Burn rate over an hour }
  - { topic: http-burn, column: burn_5m, title: Burn rate over five minutes }
---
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
topic: orders-last-week
description: Paid orders per shop and hour, beside those of a week before.
time: { max_out_of_orderness: 5s }
sql: |
  SELECT shop, orders, SUM(orders) OVER week_ago AS last_week
  FROM (SELECT shop, window_time, COUNT(*) AS orders
        FROM TUMBLE(TABLE orders, DESCRIPTOR(order_time), INTERVAL '1' HOUR)
        WHERE status = 'paid'
        GROUP BY shop, window_start, window_end, window_time)
  WINDOW week_ago AS (PARTITION BY shop ORDER BY window_time
                      RANGE BETWEEN INTERVAL '7' DAY PRECEDING AND INTERVAL '7' DAY PRECEDING)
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
topic: orders-per-minute
partitions: 4
from: { topic: orders, format: json }
time: { field: order_time, max_out_of_orderness: 5s, idle_timeout: 10s }
where: status = 'paid'
group_by: [shop, country: customer.country]
window: { tumbling: 1m }
aggregate:
  orders: count(*)
  revenue: sum(amount)
  mean_amount: avg(amount)
late: { topic: orders-late }
---
topic: page-views
description: Views by people, and how long they stayed, per page and ten seconds.
from: { topic: views, format: json }
time: { field: viewed_at, unit: ms, max_out_of_orderness: 2s, idle_timeout: 5s }
allowed_lateness: auto
where: bot IS NOT TRUE
group_by: [page]
window: { tumbling: 10s }
configs: { compression.type: zstd }
aggregate:
  views: count(*)
  mean_seconds: avg(seconds)
  longest_seconds: max(seconds)
---
topic: payment-fraud
description: Cards that were used in several countries, or declined often, within ten minutes.
from: { topic: payments, format: json }
time: { field: time, max_out_of_orderness: 5s, idle_timeout: 5s }
allowed_lateness: auto
group_by: [card]
window: { hopping: 10m, every: 1m }
configs: { compression.type: zstd }
aggregate:
  payments: count(*)
  countries: count(distinct country)
  declined: count(*) filter (where not approved)
  amount: sum(amount) filter (where approved)
having: countries >= 2 OR declined >= 5
emit: on_change
---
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
topic: purchases-by-campaign
description: Purchases of each hour, by the campaign that led to them and by country.
from: { topic: clicks, as: c }
join:
  - { topic: purchases, as: p, on: c.session = p.session, within: { before: 0s, after: 30m } }
  - { table: customers, as: u, on: c.user = u.key, type: left }
time: { field: time, max_out_of_orderness: 5s, idle_timeout: 5s }
where: c.action = 'landing'
group_by: [campaign: c.campaign, country: u.country]
window: { tumbling: 1h }
configs: { compression.type: zstd }
aggregate:
  purchases: count(*)
  revenue: sum(p.amount)
---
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
topic: alb-alerts
from: { topic: alb-requests }
rules:
  - alert: TargetsFailing
    expr: failed > 0.2 * requests
    annotations:
      summary: "{{ $values.failed }} of {{ $values.requests }} requests to {{ $labels.host }} failed"
---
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
topic: aws-alerts
from: { topic: aws-calls }
rules:
  - alert: CallsDenied
    expr: denied >= 3
    annotations: { summary: "{{ $value }} calls of {{ $labels.arn }} were denied" }
---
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
topic: trip-alerts
from: { topic: trips-per-hour }
rules:
  - alert: MoreRefundsThanFares
    expr: fares < 0
    annotations: { summary: "Fares at {{ $labels.station }} sum to {{ $value }}" }
---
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
topic: order-change-alerts
from: { topic: order-changes }
rules:
  - alert: LargeOrder
    expr: largest > 1000
    annotations: { summary: "{{ $labels.shop }} got an order of {{ $value }}" }
---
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
topic: ecs-alerts
from: { topic: ecs-errors }
rules:
  - alert: ManyErrors
    expr: errors >= 3
    annotations: { summary: "{{ $labels.service }} logged {{ $value }} errors in a minute" }
---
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
time: { field: time, max_out_of_orderness: 20s }
allowed_lateness: auto
group_by: [authority]
window: { tumbling: 1m }
aggregate:
  requests: count(*)
  failed: count_if(status >= 500 or status = 0)
  slowest_upstream_ms: max(upstream_ms)  # NULL if no upstream answered
---
topic: envoy-alerts
from: { topic: envoy-requests }
rules:
  - alert: UpstreamFailing
    expr: failed > 0.2 * requests
    annotations:
      summary: "{{ $values.failed }} of {{ $values.requests }} requests to {{ $labels.authority }} failed"
---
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
time: { field: time, time_zone: UTC, max_out_of_orderness: 35s }
allowed_lateness: auto
group_by: [backend]
window: { tumbling: 1m }
aggregate:
  requests: count(*)
  failed: count_if(status >= 500)
  mean_response_ms: avg(nullif(response_ms, -1))  # -1 means that no response came
---
topic: haproxy-alerts
from: { topic: haproxy-requests }
rules:
  - alert: BackendFailing
    expr: failed > 0.2 * requests
    annotations:
      summary: "{{ $values.failed }} of {{ $values.requests }} requests to {{ $labels.backend }} failed"
---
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
topic: nginx-alerts
from: { topic: nginx-requests }
rules:
  - alert: ServerErrors
    expr: failed > 0.2 * requests
    annotations:
      summary: "{{ $values.failed }} of {{ $values.requests }} requests to {{ $labels.path }} failed"
---
topic: otlp-errors
from: { topic: otlp-logs, unnest: resourceLogs.scopeLogs.logRecords }
time:
  field: coalesce(nullif(timeUnixNano, '0'), observedTimeUnixNano)  # the first is optional
  unit: ns
  max_out_of_orderness: 30s
allowed_lateness: auto
group_by:
  service: resource.attributes['service.name']
window: { tumbling: 1m }
aggregate:
  logs: count(*)
  errors: count_if(severityNumber >= 17)
  failed_requests: count_if(attributes['http.response.status_code'] >= 400)
---
topic: otlp-alerts
from: { topic: otlp-errors }
rules:
  - alert: MostlyErrors
    expr: errors > 0.5 * logs
    annotations: { summary: "{{ $labels.service }} logged {{ $value }} errors in a minute" }
---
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
topic: ssh-alerts
from: { topic: ssh-failures }
rules:
  - alert: PasswordGuessing
    expr: failures >= 3
    annotations: { summary: "{{ $values.failures }} failed logins from {{ $labels.subnet }}" }
---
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
topic: host-alerts
from: { topic: host-cpu }
rules:
  - alert: CpuSaturated
    expr: busy_percent > 90
    annotations: { summary: "{{ $labels.host }} is {{ $value }} % busy" }
---
topic: request-health
description: Requests, failures and response times per service over the last minute.
from: { topic: requests, format: json }
time: { max_out_of_orderness: 2s, idle_timeout: 5s }
allowed_lateness: auto
group_by: [service]
window: { hopping: 1m, every: 10s }
configs: { compression.type: zstd }
aggregate:
  requests: count(*)
  failed: count(*) filter (where status >= 500)
  error_rate: failed / requests
  mean_ms: avg(duration_ms)
  p99_ms: approx_percentile(duration_ms, 0.99)
  slowest_ms: max(duration_ms)
---
topic: revenue-live
description: Paid orders and revenue per shop, every five seconds.
from: { topic: orders, format: json }
time: { field: order_time, max_out_of_orderness: 2s, idle_timeout: 5s }
allowed_lateness: auto
where: status = 'paid'
group_by: [shop]
window: { tumbling: 5s }
configs: { compression.type: zstd }
aggregate:
  orders: count(*)
  revenue: sum(amount)
dead_letter: { topic: orders-unreadable }
---
topic: sensors
description: Temperatures per sensor and minute; no measurements mean a silent sensor.
from: { topic: measurements, format: json }
time: { field: time, max_out_of_orderness: 5s, idle_timeout: 5s }
allowed_lateness: auto
group_by: [sensor]
window: { tumbling: 1m }
configs: { compression.type: zstd }
aggregate:
  measurements: count(*)
  celsius: avg(celsius)
  coldest: min(celsius)
  warmest: max(celsius)
  last: last_value(celsius)
empty: zero
forget_after: 10m
---
topic: service-health
description: Requests, errors and latency per service and minute, from spans.
from: { topic: spans }
time: { field: time, max_out_of_orderness: 15s }  # SDKs export every 5 s
allowed_lateness: auto
where: kind in ('server', 'consumer')             # one span for each request that a service handles
group_by: [service]
window: { tumbling: 1m }
configs: { compression.type: zstd }
aggregate:
  requests: count(*)
  per_second: requests / 60
  errors: count_if(status = 'error')
  error_rate: errors / requests
  p99_ms: approx_percentile(duration_ms, 0.99)
---
topic: service-alerts
from: { topic: service-health }
rules:
  - alert: HighErrorRate
    expr: error_rate > 0.05 and requests >= 5
    annotations:
      summary: "{{ $values.errors }} of {{ $values.requests }} requests to {{ $labels.service }} failed"
---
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
---
topic: shop-orders
description: Paid orders per shop, in five minutes.
from: { topic: orders }
time: { field: order_time, max_out_of_orderness: 5s }
allowed_lateness: auto
where: status = 'paid'
group_by: [shop]
window: { tumbling: 5m }
configs: { compression.type: zstd }
aggregate: { orders: count(*) }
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
---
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
---
topic: visitor-sessions
description: Visits with their pages and their basket.
from: { topic: views, format: json }
time: { field: viewed_at, unit: ms, max_out_of_orderness: 2s, idle_timeout: 5s }
where: bot IS NOT TRUE
group_by: [visitor]
window: { session: 30s, max: 12h }
configs: { compression.type: zstd }
aggregate:
  pages: count(*)
  entered_at: first_value(page)
  left_at: last_value(page)
  articles: count(added)
  basket: sum(added)
having: pages > 1
