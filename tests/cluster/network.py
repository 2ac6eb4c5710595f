"""Three brokers on a bridge, shops that send with default clients, and jobs with rules.

    network.py vanish|cut PROGRAM DIRECTORY JAVA_COMMAND...

It must run in an empty network namespace. Each broker gets a further one.
"""

import http.server
import itertools
import json
import os
import subprocess
import sys
import threading
import time
from pathlib import Path

from confluent_kafka import Producer

scenario, program, directory, *java = sys.argv[1:]
os.chdir(directory)
os.environ["PATH"] += ":/usr/sbin"

NODES = [1, 2, 3]
CLIENT = 9
SHOPS = ["amber", "birch", "cedar"]
JOBS = {"revised": "auto", "bounded": "0s"}
BOOTSTRAP = ",".join(f"10.91.0.{node}:29092" for node in NODES)
OF_LOST_BROKER = ["BrokerDown", "PartitionsUnderReplicated"]
# The timeouts that the cluster guide recommends.
QUICK_LIBRDKAFKA = {"socket.timeout.ms": 5000, "request.timeout.ms": 4000}
QUICK_JAVA = {"request.timeout.ms": 5000}

WINDOWS = """
topic: {job}
from: {{ topic: sales }}
time: {{ field: t, unit: ms, max_out_of_orderness: 5s }}
allowed_lateness: {lateness}
group_by: [shop]
window: {{ tumbling: 2s }}
aggregate: {{ n: count(*), m: max(v) }}
---
topic: {job}-alerts
from: {{ topic: {job} }}
rules:
  - {{ alert: Spike, expr: m > 5, labels: {{ job: {job} }} }}
  - {{ alert: Silent, expr: n = 0, for: 6s, labels: {{ job: {job} }} }}
notify: [ops]
---
"""
PAIRS = """
topic: pairs
sql: |
  SELECT s.id FROM sales s JOIN payments p
  ON s.id = p.id AND p.t BETWEEN s.t AND s.t + INTERVAL '5' SECOND
time: { field: t, unit: ms, max_out_of_orderness: 5s }
join: [{ topic: payments, time: { field: t, unit: ms } }]
"""
RECEIVERS = f"""
route: {{ receiver: ops }}
receivers:
  ops:
    webhook: {{ url: "http://10.91.0.{CLIENT}:29000/" }}
    group_wait: 1s
    group_interval: 1s
"""


def until(what, is_so, seconds=120):
    deadline = time.monotonic() + seconds
    while not is_so():
        assert not false_pages, false_pages
        assert time.monotonic() < deadline, f"after {seconds} s, it is not so that {what}"
        time.sleep(0.2)


# The network


def ip(node, words):
    inside = [] if node == CLIENT else ["nsenter", "-n", "-t", str(holders[node].pid)]
    subprocess.run([*inside, "ip", *words.split()], check=True)


def set_reachable(node, other, is_reachable):
    """A wrong hardware address drops packets without any error on either side."""
    address = f"02:00:00:00:{0 if is_reachable else 1:02}:{other:02}"
    ip(node, f"neigh replace 10.91.0.{other} lladdr {address} dev eth0 nud permanent")


def set_link(one, other, is_up):
    set_reachable(one, other, is_up)
    set_reachable(other, one, is_up)


def build_network():
    ip(CLIENT, f"link add eth0 address 02:00:00:00:00:{CLIENT:02} type bridge")
    for node in NODES:
        holders[node] = subprocess.Popen(
            ["unshare", "-n", "sh", "-c", "echo; exec sleep 900"], stdout=subprocess.PIPE
        )
        holders[node].stdout.readline()
        peer = f"peer name eth0 address 02:00:00:00:00:{node:02} netns {holders[node].pid}"
        ip(CLIENT, f"link add port{node} master eth0 up type veth {peer}")
    for node in [*NODES, CLIENT]:
        for words in [
            f"address add 10.91.0.{node}/24 dev eth0",
            "link set eth0 up",
            "link set lo up",
        ]:
            ip(node, words)
    for one, other in itertools.combinations([*NODES, CLIENT], 2):
        set_link(one, other, True)


# The brokers and the receiver


def streamgauge(*words, bootstrap=BOOTSTRAP, seconds=120):
    done = subprocess.run(
        [program, *words, "-b", bootstrap], capture_output=True, text=True, timeout=seconds
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


def start_brokers():
    Path("receivers.yaml").write_text(RECEIVERS)
    peers = ",".join(f"{node}@10.91.0.{node}:29093" for node in NODES)
    for node in NODES:
        command = [
            "nsenter",
            "-n",
            "-t",
            str(holders[node].pid),
            program,
            "serve",
            "--node-id",
            str(node),
        ]
        command += [
            "--data-dir",
            f"data-{node}",
            "--listen",
            f"10.91.0.{node}:29092",
            "--peers",
            peers,
        ]
        command += [
            "--set",
            "default.replication.factor=3",
            "--set",
            "alert.receivers.file=receivers.yaml",
        ]
        with open(f"broker-{node}.log", "w") as log:
            subprocess.Popen(command, stdout=log, stderr=log)
    until(
        "the brokers listen",
        lambda: all("listening" in Path(f"broker-{it}.log").read_text() for it in NODES),
    )


class Receiver(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        for alert in json.loads(self.rfile.read(int(self.headers["Content-Length"])))["alerts"]:
            labels = alert["labels"]
            if labels["alertname"] == "Spike":
                pages.add((labels["job"], labels["shop"], alert["startsAt"]))
            elif scenario == "cut" or labels["alertname"] not in OF_LOST_BROKER:
                false_pages.append(alert)
        self.send_response(200)
        self.end_headers()

    def log_message(self, *_):
        pass


# The shops


class Sender:
    """A producer, and the longest time without an acknowledgement in any partition."""

    def __init__(self, name, settings):
        self.name, self.acknowledged_at, self.pause = name, {}, 0
        settings = {"bootstrap.servers": BOOTSTRAP, **settings}
        if "Java" in name:
            command = [*java, *(f"{name}={value}" for name, value in settings.items())]
            self.java = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1
            )
            assert self.java.stdout.readline() == "ready\n"
        else:
            self.java, self.producer = None, Producer(settings)
        threading.Thread(target=self.hear, daemon=True).start()

    def hear(self):
        while True:
            if self.java:
                self.acknowledge(*self.java.stdout.readline().split())
            else:
                self.producer.poll(1)

    def acknowledge(self, topic, partition):
        now = time.monotonic()
        self.pause = max(self.pause, now - self.acknowledged_at.get((topic, partition), now))
        self.acknowledged_at[topic, partition] = now

    def send(self, topic, partition, record):
        if self.java:
            print(topic, partition, json.dumps(record), file=self.java.stdin)
        else:

            def acknowledge(error, _):
                assert not error, error
                self.acknowledge(topic, partition)

            self.producer.produce(
                topic, json.dumps(record), partition=partition, on_delivery=acknowledge
            )


def trade():
    """Each shop sells through both default clients. A payment goes to another partition."""
    ids = itertools.count()
    while True:
        time.sleep(0.25)
        for (partition, shop), sender in itertools.product(enumerate(SHOPS), defaults):
            sale = {"id": next(ids), "shop": shop, "v": 9 if spikes.pop(shop, False) else 1}
            sale["t"] = int(time.time() * 1000)
            sender.send("sales", partition, sale)
            sender.send("payments", (partition + 1) % len(SHOPS), sale)
            sales.append(sale)
        for partition, sender in itertools.product(range(len(SHOPS)), quick):
            sender.send("probes", partition, {})


def page(shops, jobs):
    """Causes an incident in each shop, and waits for its pages."""

    def count(job, shop):
        return sum(it[:2] == (job, shop) for it in list(pages))

    for shop in shops:
        incidents[shop] += 1
        spikes[shop] = True
    began = time.monotonic()
    until(
        f"{shops} are paged",
        lambda: all(count(job, shop) == incidents[shop] for job in jobs for shop in shops),
    )
    print(f"paged after {time.monotonic() - began:.1f} s")


def keep_trading(seconds):
    """Lets the shops send for so long, in event time."""
    end_ms = sales[-1]["t"] + seconds * 1000
    until("the shops trade", lambda: sales[-1]["t"] >= end_ms)


def number(query):
    return json.loads(streamgauge("sql", "--output", "json", query).splitlines()[0])["n"]


# The scenarios


def vanish():
    leaders = defaults[0].producer.list_topics("sales").topics["sales"].partitions
    gone = leaders[0].leader
    for other in {*NODES, CLIENT} - {gone}:
        set_link(gone, other, False)
    keep_trading(12)
    page([shop for index, shop in enumerate(SHOPS) if leaders[index].leader != gone], ["revised"])
    streamgauge("job", "list", bootstrap=f"10.91.0.{gone}:29092,{BOOTSTRAP}", seconds=25)
    assert defaults[0].pause < 25, "the pages have waited for librdkafka"
    until("all clients have found the new leaders", lambda: all(it.pause > 25 for it in defaults))
    keep_trading(25)


def cut():
    for one, other in itertools.combinations(NODES, 2):
        set_link(one, other, False)
        keep_trading(14)
        page(SHOPS, JOBS)
        set_link(one, other, True)
        keep_trading(3)


holders, pages, false_pages, sales, spikes = {}, set(), [], [], {}
incidents = dict.fromkeys(SHOPS, 0)
build_network()
receiver = http.server.ThreadingHTTPServer((f"10.91.0.{CLIENT}", 29000), Receiver)
threading.Thread(target=receiver.serve_forever, daemon=True).start()
start_brokers()
for topic in ["sales", "payments", "probes"]:
    streamgauge("topic", "create", topic, "--partitions", str(len(SHOPS)))
windows = (WINDOWS.format(job=job, lateness=lateness) for job, lateness in JOBS.items())
Path("jobs.yaml").write_text("".join(windows) + PAIRS)
streamgauge("apply", "-f", "jobs.yaml")
defaults = [Sender("librdkafka", {}), Sender("Java", {})]
quick = [
    Sender("librdkafka, short timeouts", QUICK_LIBRDKAFKA),
    Sender("Java, short timeouts", QUICK_JAVA),
]
threading.Thread(target=trade, daemon=True).start()
page(SHOPS, JOBS)
for sender in defaults + quick:
    sender.pause = 0

{"vanish": vanish, "cut": cut}[scenario]()

page(SHOPS, JOBS)
last = sales[-1]
keep_trading(10)
# librdkafka is not idempotent by default, so the source itself tells how many records there are.
end_ms = last["t"] // 2000 * 2000
stored = number(f"SELECT count(*) AS n FROM sales WHERE t < {end_ms}")
for job in JOBS:
    query = f"SELECT sum(n) AS n FROM {job} WHERE _timestamp < to_timestamp_ltz({end_ms}, 3)"
    until(f"job {job} has counted {stored} sales", lambda query=query: number(query) == stored, 30)
query = f"SELECT count(DISTINCT id) AS n FROM pairs WHERE id <= {last['id']}"
until("each sale has its payment", lambda: number(query) == last["id"] + 1, 30)
assert not false_pages, false_pages
for sender in defaults + quick:
    print(f"longest pause of {sender.name}: {sender.pause:.1f} s")
sys.stdout.flush()
os._exit(0)
