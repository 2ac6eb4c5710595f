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
