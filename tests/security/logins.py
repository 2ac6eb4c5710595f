"""See clients.rs."""

import os
import sys
import time

from confluent_kafka import Consumer, Producer, TopicPartition

for offset, way in enumerate(sys.argv[1:]):
    protocol, mechanism, address = way.split(",")
    settings = {
        "security.protocol": protocol,
        "bootstrap.servers": address,
        "broker.address.family": "v4",
        "ssl.ca.location": "ca.pem",
    }
    if not mechanism:
        settings["ssl.key.location"] = settings["ssl.certificate.location"] = "client-alice.pem"
    elif mechanism == "OAUTHBEARER":
        settings["sasl.mechanism"] = mechanism
        settings["oauth_cb"] = lambda _: (open("token").read(), time.time() + 600)
    else:
        settings["sasl.mechanism"] = mechanism
        settings |= {"sasl.username": "alice", "sasl.password": os.environ["PASSWORD"]}
    producer = Producer(settings)
    producer.produce("orders", way)
    assert producer.flush(60) == 0
    consumer = Consumer(settings | {"group.id": "readers", "fetch.wait.max.ms": 10})
    consumer.assign([TopicPartition("orders", 0, offset)])
    print(consumer.poll(60).value().decode())
    consumer.close()
