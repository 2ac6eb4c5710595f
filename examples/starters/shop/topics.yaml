# The shop writes a JSON record for each page view and for each order. settings/send.sh shows both.
topic: views
configs: {}
---
topic: orders
configs: {}
