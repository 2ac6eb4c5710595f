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
