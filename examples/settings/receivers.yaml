# Who is told of alerts. Start each broker with `--set alert.receivers.file=receivers.yaml`, and test
# a receiver with `streamgauge alert test-receiver ops`. docs/jobs/notifications.md explains the settings.

route: { receiver: oncall }                 # gets the built-in alerts, such as BrokerDown

receivers:
  oncall:                                   # a rule names it: `notify: [oncall]`
    pagerduty: { routing_key_file: secrets/pagerduty }
    group_by: [alert]                       # an incident per rule, so that none hides another

  ops:
    slack: { url_file: secrets/slack }      # the address of an incoming webhook
    group_by: [alert]                       # one message for all shops whose revenue has dropped
    send_resolved: true

  shopkeepers:
    email:
      server: smtp.shop.example:587
      from: gauge@shop.example
      to: [mara@shop.example, ole@shop.example]
      user: gauge
      password_file: secrets/smtp
    repeat_interval: 1d

  bridge:
    webhook: http://127.0.0.1:8080/alerts   # gets the JSON that Alertmanager would send

  alertmanager:
    alertmanager: http://127.0.0.1:9093     # groups and routes the alerts itself

  watchdog:
    webhook: { url_file: secrets/ping-url } # a service that pages when the requests stop
    heartbeat: 1m
