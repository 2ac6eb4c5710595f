"""Sends offsets to a transaction with librdkafka, before and after the group's coordinator dies.

    lost_coordinator.py BOOTSTRAP TOPIC GROUP BROKER PROCESS

The broker is that coordinator, and has a replica of the topic.
"""

import os
import signal
import sys
import time

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

SECONDS_MAX = 40

bootstrap, topic, group = sys.argv[1:4]
broker, process = map(int, sys.argv[4:6])
consumer = Consumer({"group.id": group, "bootstrap.servers": bootstrap})
producer = Producer({"transactional.id": "copier", "bootstrap.servers": bootstrap})


def commit(offset):
    producer.begin_transaction()
    offsets = [TopicPartition(topic, 0, offset)]
    producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata(), SECONDS_MAX)
    producer.commit_transaction(SECONDS_MAX)


def knows_of_the_loss():
    try:
        partition = producer.list_topics(topic, 2).topics[topic].partitions[0]
    except KafkaException:
        return False
    return partition.leader >= 0 and broker not in partition.isrs


producer.init_transactions(SECONDS_MAX)
commit(1)
os.kill(process, signal.SIGKILL)
deadline = time.monotonic() + SECONDS_MAX
while not knows_of_the_loss():
    assert time.monotonic() < deadline, "the broker stays in sync"
    time.sleep(0.1)
commit(2)
consumer.close()
