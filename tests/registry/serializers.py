"""Usage: serializers.py REGISTRY_URL BOOTSTRAP"""

import json
import sys
import time

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from confluent_kafka.schema_registry import (
    Schema, SchemaReference, SchemaRegistryClient, SchemaRegistryError, header_schema_id_serializer)
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.longrunning.operations_proto_pb2 import Operation

url, bootstrap = sys.argv[1:]


def client():
    return SchemaRegistryClient({"url": url})


def round_trips(topic, value, serializer, deserializer):
    for conf in [
        {},
        {"auto.register.schemas": False},
        {"auto.register.schemas": False, "use.latest.version": True},
        {"schema.id.serializer": header_schema_id_serializer},
    ]:
        context, own = SerializationContext(topic, MessageField.VALUE, []), client()
        written = serializer(own, conf)(value, context)
        # Programs that consume and produce share one client, and its cache.
        for reading in [client(), own]:
            assert deserializer(reading)(written, context) == value, (topic, conf)
    assert client().get_versions(f"{topic}-value") == [1]


def record(name, /, **fields):
    fields = [{"name": field, "type": kind} for field, kind in fields.items()]
    return json.dumps({"type": "record", "name": name, "fields": fields})


order = {"buyer": {"name": "Zoë Miller"}}

client().register_schema("buyer", Schema(record("shop.Buyer", name="string"), "AVRO"))
references = [SchemaReference("shop.Buyer", "buyer", 1)]
schema = Schema(record("shop.Order", buyer="shop.Buyer"), "AVRO", references)
round_trips("avro", order, lambda to, conf: AvroSerializer(to, schema, conf=conf), AvroDeserializer)

client().register_schema("buyer.json", Schema('{"type": "object"}', "JSON"))
text = json.dumps({"title": "Order", "properties": {"buyer": {"$ref": "buyer.json"}}})
schema = Schema(text, "JSON", [SchemaReference("buyer.json", "buyer.json", 1)])
round_trips("json", order, lambda to, conf: JSONSerializer(schema, to, conf=conf),
            lambda at: JSONDeserializer(None, schema_registry_client=at))

# This file has imports of imports, a service and custom options.
round_trips("protobuf", Operation(name="a", error={"code": 5}),
            lambda to, conf: ProtobufSerializer(Operation, to, conf),
            lambda at: ProtobufDeserializer(Operation, {}, at))

stricter = Schema(record("shop.Buyer", name="string", age="int"), "AVRO")
try:
    client().register_schema("buyer", stricter)
    sys.exit("an incompatible schema was accepted")
except SchemaRegistryError as error:
    assert (error.http_status_code, error.error_code) == (409, 409) and "#/age" in str(error), error
client().set_compatibility("buyer", "FORWARD")
assert client().test_compatibility("buyer", stricter)

# A mirror of another registry writes to the topic.
producer = Producer({"bootstrap.servers": bootstrap})
place = {"subject": "mirrored", "version": 1}
producer.produce("_schemas", key=json.dumps({"keytype": "SCHEMA", **place, "magic": 1}),
                 value=json.dumps({**place, "id": 500, "schema": '"int"', "deleted": False}))
assert producer.flush(60) == 0
assert client().get_schema(500).schema_str == '"int"'
assert client().register_schema("buyer", stricter) == 501

# A job fetches a schema with its references, and registers that of its results.
declaration = """
topic: sums
format: avro
from: { topic: protobuf, format: protobuf }
time: record
window: { tumbling: 1s }
group_by: [name]
aggregate: { codes: sum(error.code) }
"""
admin = AdminClient({"bootstrap.servers": bootstrap})
for topic, config in [("protobuf", {}), ("sums", {"aggregation": declaration})]:
    admin.create_topics([NewTopic(topic, 1, config=config)])[topic].result()
value = ProtobufSerializer(Operation, client())(
    Operation(name="a", error={"code": 5}), SerializationContext("protobuf", MessageField.VALUE))
start = (int(time.time()) - 3600) * 1000
for offset in [0, 1, 1_800_000]:
    producer.produce("protobuf", value, timestamp=start + offset)
assert producer.flush(60) == 0
consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "sums"})
consumer.assign([TopicPartition("sums", 0, 0)])
context = SerializationContext("sums", MessageField.VALUE)
result = AvroDeserializer(client())(consumer.poll(60).value(), context)
assert (result["name"], result["codes"]) == ("a", 10), result
