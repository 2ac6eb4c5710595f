# Who is told of alerts. Start each broker with `--set alert.receivers.file=receivers.yaml`, and test
# a receiver with `streamgauge alert test-receiver ops`. docs/jobs/notifications.md explains the settings.

# For built-in alerts, such as BrokerDown, and for rules without `notify`; see docs/jobs/routing.md.
# Try it with `streamgauge alert route severity=page team=db`.
route:
  receiver: ops
  routes:
    - matchers: ['shop=~"test-.*"']
      receiver: nobody
    - matchers: ['severity=~"page|critical"']
      receiver: oncall
      continue: true                        # the database team hears of its pages too
    - matchers: [team=db]
      receiver: db-team
      mute_time_intervals: [night]          # what still fires is sent in the morning

inhibit_rules:
  - source_matchers: [severity=page]        # no ticket for what already pages
    target_matchers: [severity=ticket]
    equal: [alertname, shop, country, rule, topic]  # the last two keep RuleBlind alerts apart

time_intervals:
  - name: night
    time_intervals:
      - times:
          - { start_time: '22:00', end_time: '24:00' }
          - { start_time: '00:00', end_time: '07:00' }
        location: Europe/Berlin

receivers:
  oncall:                                   # a rule names it: `notify: [oncall]`
    pagerduty: { routing_key_file: secrets/pagerduty }

  ops:
    slack: { url_file: secrets/slack }      # the address of an incoming webhook
    send_resolved: true

  db-team:
    teams: { url_file: secrets/teams }      # the address of a Workflows webhook
    title: '{{ $labels.alertname }}: {{ $firing }} firing'
    text: '{{ $summary }} ({{ $status }})'

  nobody:
    discard: true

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
