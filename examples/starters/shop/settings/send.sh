#!/bin/sh
# Sends a page view and an order, as the shop would. Any Kafka producer can send the same records.
set -eu
broker=${1:-localhost:9644}
now=$(date -u +%Y-%m-%dT%H:%M:%SZ)

curl -sS --fail-with-body --data-binary @- "$broker/topics/views" <<END
{"time":"$now","visitor":"v17","page":"/shoes"}
END
curl -sS --fail-with-body --data-binary @- "$broker/topics/orders" <<END
{"time":"$now","id":"A-$now","country":"NL","amount":19.90,"status":"paid"}
END
