# The shop on one page: its orders, its visitors and its systems. The other examples make the topics;
# a chart whose topic is not there yet says so.
#
#   streamgauge apply -f examples/dashboards/shop.yaml
dashboard: shop
title: The shop
charts:
  - { topic: revenue-live, column: revenue, size: wide }
  - { topic: orders-per-minute, column: orders }
  - { topic: page-views, column: views }
  - { topic: request-health, column: error_rate }
  - { topic: request-health, column: p99_ms, title: Slowest requests }
