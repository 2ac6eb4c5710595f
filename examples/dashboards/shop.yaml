# The shop on one page: its orders, its visitors and its systems. The other examples make the topics;
# a chart whose topic is not there yet says so.
#
#   streamgauge apply -f examples/dashboards/shop.yaml
#
# The demo has only minutes of history. A real shop would compare with last week: `compare: 1w`.
dashboard: shop
title: The shop
variables: [shop, country]
charts:
  # A figure adds up all groups.
  - { topic: orders-per-minute, type: figure, title: Revenue, column: revenue, unit: EUR }
  - topic: orders-per-minute
    type: figure
    title: Orders per minute
    column: orders
    reduce: last
    compare: 5m
  - { topic: page-views, type: figure, title: Page views, column: views }
  - topic: request-health
    type: figure
    title: Slowest request
    column: slowest_ms
    unit: milliseconds
  - topic: orders-per-minute
    title: Revenue per minute
    column: revenue
    by: [shop]
    unit: EUR
    largest: 3
    compare: 5m
  - { topic: request-health, title: Error rate, column: error_rate, unit: ratio }
  - topic: orders-per-minute
    type: bars
    title: Revenue by country
    column: revenue
    by: [country]
    unit: EUR
    reduce: last
    compare: 5m
  # Percentiles have no total, so this table keeps all groups.
  - topic: request-health
    type: table
    title: Services
    columns: [requests, error_rate, mean_ms, p99_ms]
    unit: { mean_ms: milliseconds, p99_ms: milliseconds }
  - topic: request-health
    title: Requests and failures per minute
    columns: [requests, failed]
    by: []
    size: wide
