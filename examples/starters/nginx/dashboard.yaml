dashboard: nginx
title: nginx
charts:
  - { topic: nginx-traffic, column: requests, title: Requests per minute }
  - { topic: nginx-traffic, columns: [server_errors, client_errors], title: Errors per minute }
  - { topic: nginx-traffic, column: sent_bytes, title: Sent per minute }
  - { topic: nginx-traffic, column: clients, title: Clients per minute }
  - { topic: nginx-paths, type: bars, column: requests, title: Top paths }
  - { topic: nginx-paths, type: bars, column: server_errors, title: Paths with server errors }
