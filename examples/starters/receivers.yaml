# Who is notified of alerts. The broker reads this file if alert.receivers.file names it.
# Send a test with: streamgauge alert test-receiver ops
route:
  receiver: ops

receivers:
  ops:
    webhook: http://127.0.0.1:8080/alerts   # gets the JSON that Alertmanager would send
    # In its place, for example:
    # slack: { url_file: secrets/slack }
    # pagerduty: { routing_key_file: secrets/pagerduty }
