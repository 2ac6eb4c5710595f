# The simulator replaces the sending, so nothing connects to these addresses.
topics: [raised]
route:
  receiver: chat
  group_by: [team]
  group_wait: 1s
  group_interval: 2s
  routes:
    - { matchers: [team=test], receiver: nobody }
    - { matchers: [team=web], receiver: upstream, continue: true }
    - { matchers: [severity=page], receiver: pager, continue: true }
    - { matchers: [team=db], receiver: db-team, mute_time_intervals: [even-minutes] }
    - { matchers: [severity=ticket] }
inhibit_rules:
  - { source_matchers: [severity=page], target_matchers: [severity=ticket], equal: [team, host] }
time_intervals:
  - name: even-minutes  # a run begins at 22:13:20 UTC
    time_intervals:
      - times:
          - { start_time: '22:14', end_time: '22:15' }
          - { start_time: '22:16', end_time: '22:17' }
          - { start_time: '22:18', end_time: '22:19' }
receivers:
  chat: { webhook: "http://127.0.0.1:20000/" }
  pager: { webhook: "http://127.0.0.1:20000/" }
  db-team: { webhook: "http://127.0.0.1:20000/" }
  upstream: { alertmanager: "http://127.0.0.1:20000/" }
  nobody: { discard: true }
