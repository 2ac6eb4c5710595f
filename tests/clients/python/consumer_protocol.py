"""librdkafka's consumer with group.protocol=consumer (KIP-848), against the broker at argv[1]."""

import sys

from checks import RECORDS, equal, run, wait_for
from confluent_kafka import Consumer
from librdkafka import consume, create, produce


def member(bootstrap, group, subscription, protocol="consumer"):
    settings = {"bootstrap.servers": bootstrap, "group.id": group, "group.protocol": protocol}
    if protocol == "classic":
        settings["heartbeat.interval.ms"] = 100
        settings["partition.assignment.strategy"] = "cooperative-sticky"
    consumer = Consumer(settings | {"auto.offset.reset": "earliest", "enable.auto.commit": False})
    consumer.subscribe([subscription])
    return consumer


def settle(*consumers, each):
    def has_settled():
        for consumer in consumers:
            consumer.poll(0.02)
        owned = [(it.topic, it.partition) for consumer in consumers for it in consumer.assignment()]
        equal(len(set(owned)), len(owned), "partitions with one owner")
        return all(len(consumer.assignment()) == each for consumer in consumers)

    wait_for(has_settled, f"{each} partitions each")


def a_group_resumes_where_it_committed(bootstrap):
    create(bootstrap, "resume")
    for offset in (0, 5):
        produce(bootstrap, "resume", RECORDS[:5])
        consumer = member(bootstrap, "resume-g", "resume")
        equal(consume(consumer, 5)[0].offset(), offset, "the first offset")
        consumer.commit(asynchronous=False)
        consumer.close()


def a_pattern_finds_new_topics(bootstrap):
    create(bootstrap, "pattern-a")
    consumer = member(bootstrap, "pattern-g", "^pattern-.*")
    settle(consumer, each=1)
    create(bootstrap, "pattern-b", 2)
    settle(consumer, each=3)
    consumer.close()


def a_group_is_upgraded_and_rolled_back(bootstrap):
    create(bootstrap, "mixed", 6)
    old = [member(bootstrap, "mixed-g", "mixed", "classic") for _ in range(2)]
    settle(*old, each=3)
    new = member(bootstrap, "mixed-g", "mixed")
    settle(*old, new, each=2)
    new.close()
    settle(*old, each=3)
    for consumer in old:
        consumer.close()


CHECKS = [
    a_group_resumes_where_it_committed,
    a_pattern_finds_new_topics,
    a_group_is_upgraded_and_rolled_back,
]

if __name__ == "__main__":
    run([(check.__name__, check) for check in CHECKS], sys.argv[1])
