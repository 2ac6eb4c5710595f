#!/bin/sh
# Sends the new lines of an access log to the broker, also after the log has been rotated.
# Lines that are written while this is not running are not sent. A shipper such as Fluent Bit
# remembers its position, and can write to the same topic over Kafka.
tail -n 0 -F "${1:?name the access log}" | streamgauge produce nginx-access --lines
