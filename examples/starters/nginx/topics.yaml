# Each record is a line of the access log.
topic: nginx-access
configs: {}
