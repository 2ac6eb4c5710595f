# The simulator replaces the sending, so nothing connects to this address.
route: { receiver: ops }
receivers:
  ops:
    webhook: { url: "http://127.0.0.1:20000/" }
    group_by: [alert]
    group_wait: 6s  # longer than a short incident
    group_interval: 2s
