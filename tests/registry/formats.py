"""Usage: formats.py BOOTSTRAP BROKER_URL REGISTRY_URL [PORT CERTIFICATE]

With a port, the broker expects the registry there, behind TLS and a password.
"""

import base64
import json
import ssl
import sys
import threading
import time
from datetime import datetime, timedelta, timezone
from decimal import Decimal
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.error import HTTPError
from urllib.parse import urlencode
from urllib.request import Request, urlopen

from confluent_kafka import Consumer, Producer, TopicPartition, serialization
from confluent_kafka.admin import AdminClient, NewTopic
from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufSerializer
from google.longrunning.operations_proto_pb2 import Operation
from google.rpc.context.attribute_context_pb2 import AttributeContext

bootstrap, broker_url, registry_url, *gateway = sys.argv[1:]
settings = {"bootstrap.servers": bootstrap}
admin, producer = AdminClient(settings), Producer(settings)
registry = SchemaRegistryClient({"url": registry_url})
NOON = datetime(2026, 1, 1, 12, tzinfo=timezone.utc)
NOON_MS = int(NOON.timestamp()) * 1000


def context(topic):
    return serialization.SerializationContext(topic, "value")


def create(topic, **config):
    config["retention.ms"] = "-1"
    admin.create_topics([NewTopic(topic, 1, config=config)])[topic].result()


def send(topic, *values):
    create(topic)
    for serializer, value in values:
        producer.produce(topic, serializer(value, context(topic)), timestamp=NOON_MS)
    assert producer.flush(60) == 0


def declare(topic, source, source_format, aggregate, field=None, **more):
    create(topic, aggregation=json.dumps({
        "topic": topic, "from": {"topic": source, "format": source_format},
        "time": {"field": field, "idle_timeout": "200ms"}, "window": {"tumbling": "1m"},
        "aggregate": aggregate, **more}))


def first(topic):
    consumer = Consumer({**settings, "group.id": "formats", "enable.auto.commit": False,
                         "fetch.wait.max.ms": 20})
    consumer.assign([TopicPartition(topic, 0, 0)])
    message = consumer.poll(60)
    consumer.close()
    assert message is not None and not message.error(), (topic, get("/api/jobs"))
    return message


def get(path, **query):
    return json.load(urlopen(f"{broker_url}{path}?{urlencode(query)}"))


def eventually(path, text):
    deadline = time.monotonic() + 60
    while text not in (answer := str(get(path))):
        assert time.monotonic() < deadline, (text, answer)
        time.sleep(0.05)


def expect(result, **columns):
    result = result if isinstance(result, dict) else json.loads(result)
    assert {name: result[name] for name in columns} == columns, result


def record(name, **fields):
    fields = [{"name": field, "type": kind} for field, kind in fields.items()]
    return json.dumps({"type": "record", "name": name, "fields": fields})


class Gateway(BaseHTTPRequestHandler):
    def do_GET(self):
        assert self.headers["Authorization"] == "Basic " + base64.b64encode(b"jobs:secret").decode()
        body = self.rfile.read(int(self.headers["Content-Length"] or 0)) or None
        url = registry_url + self.path.removeprefix("/registry")
        try:
            answer = urlopen(Request(url, body, {"Content-Type": "application/json"}))
        except HTTPError as error:
            answer = error
        body = answer.read()
        self.send_response(answer.status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_POST = do_GET


def open_gateway(port, certificate):
    server = ThreadingHTTPServer(("127.0.0.1", int(port)), Gateway)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(certificate)
    server.socket = tls.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()


# The second schema has other fields in another order, another unit of time and a reference.
money = {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}
registry.set_compatibility("orders-value", "NONE")
registry.register_schema("shop/buyer", Schema(record("shop.Buyer", land="string"), "AVRO"))
old = AvroSerializer(registry, record(
    "shop.Order", shop="string", amount=money, weight="double",
    placed={"type": "long", "logicalType": "timestamp-millis"}))
new = AvroSerializer(registry, Schema(record(
    "shop.Order", placed={"type": "long", "logicalType": "timestamp-micros"}, buyer="shop.Buyer",
    items={"type": "array", "items": "string"}, tags={"type": "map", "values": "long"},
    amount=["null", money], weight="double", shop="string"),
    "AVRO", [SchemaReference("shop.Buyer", "shop/buyer", 1)]))
order = {"shop": "Zoë", "amount": Decimal("19.99"), "placed": NOON}
more = {**order, "buyer": {"land": "NL"}, "items": ["hat", "cap"], "tags": {"a": 1, "vip": 7}}
unknown = b"\0\0\0\x27\x0f?"
send("orders", (old, {**order, "weight": 1e100}), (new, {**more, "weight": 0.1}),
     (lambda value, _: value, unknown), (new, {**more, "amount": None, "weight": -1e100}))
declare("sales", "orders", "avro", {
    "orders": "count(*)", "revenue": "cast(sum(amount) as decimal(12, 2))", "weight": "sum(weight)",
    "land": "max(buyer.land)", "vip": "sum(tags['vip'])", "top": "top_k(items[2], 1)"},
    "placed", group_by=["shop"], format="avro", dead_letter={"topic": "unread"})
declare("totals", "sales", "avro", {"revenue": "sum(revenue)"}, "window_end")
create("alerts", aggregation=json.dumps({
    "topic": "alerts", "from": {"topic": "sales"},
    "rules": [{"alert": "Rich", "expr": "revenue > 39"}]}))

# The newer schema renames a field, and adds one with a default.
priced = [{"name": "price", "type": "int", "aliases": ["cost"]},
          {"name": "quantity", "type": "int", "default": 1}]
before = AvroSerializer(registry, record("Item", cost="int"))
after = AvroSerializer(registry, json.dumps({"type": "record", "name": "Item", "fields": priced}))
send("items", (before, {"cost": 10}), (after, {"price": 10, "quantity": 2}))
declare("of-items", "items", "avro", {"total": "sum(price * quantity)"})

# The request is a nested message, and the operation's file has references.
request = AttributeContext.Request(time=NOON, size=5, headers={"via": "x"},
                                   auth={"audiences": ["a", "b"]})
send("calls", (ProtobufSerializer(type(request), registry), request))
declare("of-calls", "calls", "protobuf", {
    "size": "sum(size)", "via": "max(headers['via'])", "host": "max(host)",
    "audience": "max(auth.audiences[2])", "latest": "max(time)"}, "time")
send("tasks", (ProtobufSerializer(Operation, registry), Operation(error={"code": -5})))
declare("of-tasks", "tasks", "protobuf", {"code": "sum(error.code)", "n": "count(response)"})

create("pairs", aggregation=json.dumps({
    "topic": "pairs", "format": "avro", "from": {"topic": "orders", "as": "o", "format": "avro"},
    "time": {"idle_timeout": "200ms"},
    "join": [{"topic": "calls", "as": "c", "format": "protobuf", "on": "o.placed = c.time",
              "within": "1s"}],
    "where": "o.weight = 0.1", "select": {"items": "o.items", "size": "c.size"}}))

keys = {
    "avro": AvroSerializer(registry, record("Id", id="long"), lambda id, _: {"id": id}),
    "avro-long": AvroSerializer(registry, '"long"'),
    "json": lambda id, _: json.dumps({"id": id}),
    "integer": serialization.IntegerSerializer(),
}
send("visits", (lambda visit, _: json.dumps(visit), {"user": 7}))
user = AvroSerializer(registry, record("User", land="string"))
for name, serializer in keys.items():
    users = f"users-by-{name}"
    create(users, **{"cleanup.policy": "compact"})
    key = serializer(7, serialization.SerializationContext(users, "key"))
    producer.produce(users, user({"land": "NL"}, context(users)), key, timestamp=NOON_MS - 1)
    assert producer.flush(60) == 0
    create(f"of-{users}", aggregation=json.dumps({
        "topic": f"of-{users}", "from": {"topic": "visits", "as": "v"},
        "join": [{"table": users, "as": "u", "format": "avro", "on": "v.user = u.key"}],
        "select": {"land": "u.land"}}))

# With JSON values. The Avro key has eight bytes, and so has the long, which begins with its id.
send("calls-of-users", (lambda call, _: json.dumps(call), {"user": 9000}))
create("by-avro", **{"cleanup.policy": "compact"})
create("by-long", **{"cleanup.policy": "compact"})
key = keys["avro"](9000, serialization.SerializationContext("by-avro", "key"))
assert len(key) == 8
for users, user_id in [("by-avro", 9000), ("by-long", int.from_bytes(key, "big"))]:
    producer.produce(users, '{"land": "NL"}', key, timestamp=NOON_MS - 1)
    assert producer.flush(60) == 0
    create(f"of-{users}", aggregation=json.dumps({
        "topic": f"of-{users}", "from": {"topic": "calls-of-users", "as": "v"},
        "join": [{"table": users, "as": "u", "on": f"v.user + {user_id - 9000} = u.key"}],
        "select": {"land": "u.land"}}))

plain = {
    "json_schema": (JSONSerializer('{"title": "V"}', registry), {"value": 2}, 2),
    "text": (serialization.StringSerializer(), "é", "é"),
    "integer": (serialization.IntegerSerializer(), -3, -3),
    "double": (serialization.DoubleSerializer(), 0.1, 0.1),
}
for name, (serializer, value, _) in plain.items():
    send(name, (serializer, value))
    declare(f"of-{name}", name, name, {"most": "max(value)"})

if gateway:
    eventually("/api/jobs", "cannot be fetched from the registry")
    eventually("/api/jobs", "cannot be registered as")
    open_gateway(*gateway)

expect(AvroDeserializer(registry)(first("sales").value(), context("sales")),
       window_start=NOON, window_end=NOON + timedelta(minutes=1), revision=0, shop="Zoë", orders=3,
       revenue=Decimal("39.98"), weight=0.1, land="NL", vip=14, top=[{"value": "cap", "count": 2}])
dead = first("unread")
assert dead.value() == unknown and b"has no schema" in dict(dead.headers())["streamgauge.reason"]
expect(first("totals").value(), revenue=39.98)
expect(first("alerts").value(), state="firing", value=39.98, labels={"shop": "Zoë"})
expect(first("of-items").value(), total=30)
expect(first("of-calls").value(), size=5, via="x", host="", audience="b",
       latest="2026-01-01T12:00:00.000Z")
expect(first("of-tasks").value(), code=-5, n=0)
expect(AvroDeserializer(registry)(first("pairs").value(), context("pairs")),
       items='["hat","cap"]', size=5)
for name in keys:
    expect(first(f"of-users-by-{name}").value(), land="NL")
for users in ["by-avro", "by-long"]:
    expect(first(f"of-{users}").value(), land="NL")
for name, (_, _, most) in plain.items():
    expect(first(f"of-{name}").value(), most=most)

# The page shows all of this as JSON.
span = {"from": NOON_MS, "to": NOON_MS + 600_000}
expect(get("/api/topics/sales/results", **span)["results"][0], shop="Zoë", revenue=39.98)
assert "39.98" in str(get("/api/topics/sales/chart", column="revenue", **span))
behind = get("/api/topics/sales/window", start=NOON_MS, group='{"shop": "Zoë"}')
assert behind["count"] == 3, behind
expect(behind["records"][1]["value"], amount=19.99, items=["hat", "cap"])
eventually("/api/topics/calls/tail", '"headers":{"via":"x"}')
