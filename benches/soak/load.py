"""Mixed load at a steady rate, with librdkafka, until the process is killed.

    load.py BOOTSTRAP COUNTS_FILE

Groups, producers, transactional ids, keys, topics and jobs keep getting new names, so a broker that
forgets none of them grows. Each second, the file gets the counts of what has succeeded.
"""

import itertools
import json
import os
import sys
import threading
import time
import traceback
from contextlib import closing

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer
from confluent_kafka.admin import AdminClient, NewTopic

CALL_SECONDS = 30
LIFE_SECONDS = 10
TABLE_KEYS = 2_000

bootstrap, counts_file = sys.argv[1:3]
COMMON = {"bootstrap.servers": bootstrap, "metadata.recovery.strategy": "none", "log_level": 2}
admin = AdminClient(COMMON)
numbers = itertools.count()
counts = dict.fromkeys([
    "events written", "events read by groups", "results read", "transactions",
    "compacted records", "topics and jobs deleted",
], 0)


def insist(call, harmless):
    """Repeats a request of the admin client, whose first try may have worked after all."""
    for _ in range(CALL_SECONDS):
        try:
            return [future.result() for future in call().values()]
        except KafkaException as failed:
            error = failed.args[0]
            if error.code() == harmless:
                return None
            time.sleep(1)
    raise RuntimeError(error)


def create(name, partitions, config=None):
    topic = NewTopic(name, partitions, 3, config=config or {})
    insist(lambda: admin.create_topics([topic]), KafkaError.TOPIC_ALREADY_EXISTS)


def create_job(name, source):
    create(name, 1, {"aggregation": f"""
topic: {name}
partitions: 1
from: {{ topic: {source}, format: json, start: earliest }}
time: {{ field: ts, unit: ms, max_out_of_orderness: 1s }}
group_by: [shop]
window: {{ tumbling: 2s }}
aggregate:
  n: count(*)
"""})


def event(number):
    return json.dumps({"ts": int(time.time() * 1000), "shop": number // 50, "note": "x" * 200})


def steps(pause):
    """Goes on for the life of one client."""
    end = time.monotonic() + LIFE_SECONDS
    while time.monotonic() < end:
        yield
        time.sleep(pause)


def counter(name):
    def count(error, _):
        counts[name] += error is None
    return count


def write(_):
    producer = Producer({**COMMON, "enable.idempotence": True})
    written, compacted = counter("events written"), counter("compacted records")
    for _ in steps(0.1):
        for number in itertools.islice(numbers, 50):
            producer.produce("events", event(number), str(number), on_delivery=written)
            producer.produce("table", event(number), str(number), on_delivery=compacted)
            producer.produce("table", None, str(number - TABLE_KEYS), on_delivery=compacted)
        producer.poll(0)
    producer.flush(CALL_SECONDS)


def member(group, topic):
    consumer = Consumer({
        **COMMON, "group.id": group, "auto.commit.interval.ms": 500,
        "session.timeout.ms": 6000, "heartbeat.interval.ms": 500,
    })
    consumer.subscribe([topic])
    return closing(consumer)


def poll(consumer):
    return [message for message in consumer.consume(5_000, 0.1) if not message.error()]


def read(life):
    group = f"readers-{life}"
    with member(group, "events") as one, member(group, "events") as other:
        for _ in steps(0):
            counts["events read by groups"] += len(poll(one) + poll(other))


def copy_results(life):
    """Copies results in transactions, with the group's offsets, and aborts every fourth."""
    producer = Producer({**COMMON, "transactional.id": f"copier-{life}"})
    producer.init_transactions(CALL_SECONDS)
    with member("copiers", "by-shop") as consumer:
        for _ in steps(0.1):
            results = poll(consumer)
            counts["results read"] += len(results)
            producer.begin_transaction()
            for value in [event(life)] + [result.value() for result in results]:
                producer.produce("copies", value)
            if results:
                offsets = consumer.position(consumer.assignment())
                group = consumer.consumer_group_metadata()
                producer.send_offsets_to_transaction(offsets, group, CALL_SECONDS)
            producer.flush(CALL_SECONDS)
            if counts["transactions"] % 4 == 3:
                producer.abort_transaction(CALL_SECONDS)
            else:
                producer.commit_transaction(CALL_SECONDS)
            counts["transactions"] += 1


def come_and_go(life):
    source, job = f"passing-{life}", f"passing-by-shop-{life}"
    create(source, 4)
    create_job(job, source)
    producer = Producer(COMMON)
    for number in range(20):
        producer.produce(source, event(number), str(number))
        time.sleep(0.2)
    producer.flush(CALL_SECONDS)
    for name in (job, source):
        insist(lambda: admin.delete_topics([name]), KafkaError.UNKNOWN_TOPIC_OR_PART)
        counts["topics and jobs deleted"] += 1


def repeat(work):
    for life in itertools.count():
        try:
            work(life)
        except KafkaException as error:
            # A restart may cost a client its transaction. The counts show if that is the rule.
            print(work.__name__, error, file=sys.stderr)
            time.sleep(1)
        except Exception:
            traceback.print_exc()
            os._exit(1)


create("events", 6)
create("copies", 3)
create("table", 3, {"cleanup.policy": "compact"})
create_job("by-shop", "events")
for work in (write, read, copy_results, come_and_go):
    threading.Thread(target=repeat, args=(work,), daemon=True).start()
while True:
    with open(counts_file + ".new", "w") as file:
        json.dump(counts, file)
    os.replace(counts_file + ".new", counts_file)
    time.sleep(1)
