# Settings of the Streamgauge broker. After a change, run `systemctl restart streamgauge`.
# All users can read this file, so keep secrets in files of their own (settings ending in _file).
log.dirs: /var/lib/streamgauge

# Both ports are on loopback and need no login. Configure security before you open them.
listeners: PLAINTEXT://127.0.0.1:9092
http.listeners: 127.0.0.1:9644

# For a cluster, set these before the first start. The list must be the same on all brokers.
# node.id: 1
# controller.quorum.voters: 1@host-1:9093,2@host-2:9093,3@host-3:9093
