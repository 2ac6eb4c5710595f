# The defaults of the image. KAFKA_* and STREAMGAUGE_* variables override them.
log.dirs: /var/lib/streamgauge/data
listeners: PLAINTEXT://:9092
advertised.listeners: PLAINTEXT://localhost:9092
http.listeners: 0.0.0.0:9644
