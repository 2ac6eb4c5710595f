"""The Helm chart on a Kubernetes node, under an idempotent producer and a job with a rule."""

import json
import os
import re
import subprocess
import sys
import threading
import time
import unittest
from datetime import datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from cluster import DOMAIN, HOST, Cluster, create, get, run
from confluent_kafka import Producer
from machine import PROGRAM, REPOSITORY, WORK, wait_until

BOOTSTRAP = f"streamgauge.{DOMAIN}:9092"
EARLIER = WORK / "earlier"
PARTITIONS = 3
WINDOW_MS = 10_000
INTERVAL_MS = 200
# Each window has 50 orders, so the rule fires if one partition is missing from a window.
JOBS = """\
topic: sales
from: { topic: orders }
time: { field: at, unit: ms }
window: { tumbling: 10s }
aggregate: { orders: count(*), revenue: sum(amount) }
---
topic: sales-alerts
from: { topic: sales }
rules: [{ alert: FewOrders, expr: orders < 40 }]
notify: [ops]
"""
# The route takes the built-in alerts.
RECEIVERS = f"""\
route: {{ receiver: ops }}
receivers:
  ops: {{ webhook: {{ url: "http://{HOST}:28080" }}, group_wait: 0s }}
"""


class Shop(threading.Thread):
    """Sends orders at a fixed rate, in whole windows."""

    def __init__(self):
        super().__init__(daemon=True)
        self.closing = threading.Event()
        self.sent, self.errors, self.wait_seconds_max = [], [], 0
        # Values by partition and offset.
        self.acknowledged = {}

    def run(self):
        settings = {"bootstrap.servers": BOOTSTRAP, "enable.idempotence": True, "log_level": 2}
        # Few requests spare the emulated CPU.
        settings |= {"linger.ms": 2000}
        producer = Producer(settings, on_delivery=self.on_delivery)
        at = (int(time.time() * 1000) // WINDOW_MS + 1) * WINDOW_MS
        while at % WINDOW_MS or not self.closing.is_set():
            while (seconds := at / 1000 - time.time()) > 0:
                producer.poll(seconds)
            order = {"at": at, "amount": len(self.sent)}
            producer.produce("orders", json.dumps(order), partition=len(self.sent) % PARTITIONS)
            self.sent.append(order)
            at += INTERVAL_MS
        producer.flush()

    def on_delivery(self, error, message):
        if error:
            self.errors.append(error)
            return
        self.acknowledged[message.partition(), message.offset()] = json.loads(message.value())
        self.wait_seconds_max = max(self.wait_seconds_max, message.latency())

    def close(self):
        self.closing.set()
        self.join()


class Webhook(BaseHTTPRequestHandler):
    def do_POST(self):
        notification = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.server.pages += notification["alerts"]
        self.send_response(204)
        self.end_headers()

    def log_message(self, *_):
        pass


def read(topic):
    """Returns the values of a topic by partition and offset."""
    options = ["-C", "-t", topic, "-e", "-q", "-m", "60", "-f", "%p %o %s\\n"]
    fields = (line.split(" ", 2) for line in run("kcat", "-b", BOOTSTRAP, *options).splitlines())
    return {(int(partition), int(offset)): json.loads(it) for partition, offset, it in fields}


def brokers_with_replicas():
    topics = json.loads(run("kcat", "-b", BOOTSTRAP, "-L", "-J", "-m", "60"))["topics"]
    partitions = [it for topic in topics for it in topic["partitions"]]
    return {replica["id"] for it in partitions for replica in it["replicas"]}


def epoch_ms(text):
    return int(datetime.fromisoformat(text).timestamp() * 1000)


def build_image(source, program):
    options = ["--binary", program, "--notices", source / "LICENSE", "--out", WORK / "images"]
    options += ["--base", Path(os.environ["CACHE"]) / "packaging/debian.tar"]
    [_, image] = sorted(run(source / "packaging/build.sh", *options, "image").splitlines())
    return Path(image)


def helm(source, *options):
    chart = source / "packaging/helm/streamgauge"
    run("helm", "upgrade", "--install", "streamgauge", chart, "--reset-then-reuse-values", *options)


def streamgauge(*arguments, program=PROGRAM, stdin=""):
    return run(program, *arguments, "--bootstrap-server", BOOTSTRAP, stdin=stdin)


def is_ready(pod):
    conditions = {it["type"]: it["status"] for it in pod["status"].get("conditions", [])}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


def pod_ids():
    return {pod["metadata"]["uid"] for pod in get("pods").values()}


def evict(pod):
    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
    url = f"/api/v1/namespaces/default/pods/{pod}/eviction"
    run("kubectl", "create", f"--raw={url}", "--filename=-", stdin=json.dumps(eviction))


class Kubernetes(unittest.TestCase):
    def setUp(self):
        commit = (REPOSITORY / "tests/releases/commits").read_text().splitlines()[-1].split()[1]
        run("git", "-C", REPOSITORY, "archive", f"--output={EARLIER}.tar", commit)
        run("tar", "-xf", f"{EARLIER}.tar", f"--one-top-level={EARLIER}")
        earlier = [REPOSITORY / "tests/releases/earlier.sh", "program"]
        self.earlier_program = subprocess.check_output(earlier, text=True).strip()
        images = {build_image(EARLIER, self.earlier_program), build_image(REPOSITORY, PROGRAM)}
        self.assertEqual(len(images), 2, "this version has the number of the last release")

        self.cluster = self.enterContext(Cluster())
        self.cluster.boot(*images)
        self.cluster.create_volumes(5)
        self.webhook = self.enterContext(ThreadingHTTPServer((HOST, 28080), Webhook))
        self.webhook.pages = []
        threading.Thread(target=self.webhook.serve_forever, daemon=True).start()
        self.addCleanup(self.webhook.shutdown)

    def test_operations_lose_no_record_keep_results_exact_and_page_nobody(self):
        steps = [self.install_the_last_release, self.delete_a_pod, self.upgrade]
        steps += [self.check_the_defaults, self.drain_the_node, self.scale_up, self.scale_down]
        steps += [self.lose_a_volume]
        try:
            for step in steps:
                begun = time.monotonic()
                step()
                self.wait_for_results()
                self.assertFalse(self.webhook.pages, f"pages after {step.__name__}")
                seconds = time.monotonic() - begun
                print(f"\n{step.__name__}: {seconds:.0f} s", end=" ", file=sys.stderr)
            self.close_the_shop()
            self.keep_a_broker_down()
            self.uninstall()
        except AssertionError as error:
            error.add_note(run("kubectl", "get", "pods,pvc,events"))
            error.add_note(self.cluster.node.try_run("tail -n 30 /var/log/pods/*/*/*").stdout)
            raise

    def install_the_last_release(self):
        level = "pod-security.kubernetes.io/enforce=restricted"
        run("kubectl", "label", "namespace/default", level)
        create("Secret", "receivers", stringData={"receivers.yaml": RECEIVERS})
        helm(
            EARLIER,
            "--set=image.repository=streamgauge,storage.className=local,secretName=receivers",
            "--set=config.alert.receivers.file=/etc/streamgauge/secrets/receivers.yaml",
        )
        self.wait_for_pods(3)
        program = self.earlier_program
        streamgauge("topic", "create", "orders", f"--partitions={PARTITIONS}", program=program)
        streamgauge("apply", "-f", "-", stdin=JOBS, program=program)
        self.shop = Shop()
        self.shop.start()
        self.addCleanup(self.shop.close)

    def delete_a_pod(self):
        run("kubectl", "delete", "pod/streamgauge-0")
        self.wait_for_pods(3)

    def upgrade(self):
        before = pod_ids()
        helm(REPOSITORY)
        self.wait_for_pods(3, without=before)
        for pod in get("pods"):
            version = run("kubectl", "exec", pod, "--", "streamgauge", "--version")
            self.assertEqual(version, run(PROGRAM, "--version"))

    def check_the_defaults(self):
        shell = ["kubectl", "exec", "streamgauge-0", "--", "sh", "-ec"]
        self.assertEqual(int(run(*shell, "cat /sys/fs/cgroup/memory.max")), 2**30)
        metrics = run("curl", "--fail", "--silent", f"streamgauge.{DOMAIN}:9644/metrics")
        [budget] = re.findall(r"(?m)^streamgauge_working_memory_max_bytes (\d+)$", metrics)
        self.assertAlmostEqual(int(budget) / 2**30, 0.45, places=2)
        # This command keeps its input in a temporary file.
        run(*shell, """echo '{"id":1}' | streamgauge import imported -""")
        self.assertEqual([*read("imported").values()], [{"id": 1}])

    def drain_the_node(self):
        """Neither an eviction nor a deletion may stop a second broker."""
        before = {get("pods")[f"streamgauge-{it}"]["metadata"]["uid"] for it in (0, 2)}
        run("kubectl", "cordon", "guest")
        run("kubectl", "wait", "pdb/streamgauge", "--for=jsonpath={.status.disruptionsAllowed}=1")
        evict("streamgauge-2")
        with self.assertRaisesRegex(AssertionError, "disruption budget"):
            evict("streamgauge-0")
        wait_until("the evicted pod is gone", lambda: not before <= pod_ids())
        run("kubectl", "delete", "pod/streamgauge-0", "--wait=false")
        wait_until(
            "the deleted pod waits",
            lambda: "preStop: waiting for streamgauge-2" in run("kubectl", "logs", "streamgauge-0"),
            interval_seconds=2,
        )
        run("kubectl", "uncordon", "guest")
        self.wait_for_pods(3, without=before)

    def scale_up(self):
        before = pod_ids()
        helm(REPOSITORY, "--set=replicas=4")
        self.wait_for_pods(4)
        self.assertLess(before, pod_ids())
        streamgauge("broker", "rebalance")
        self.assertEqual(brokers_with_replicas(), {1, 2, 3, 4})

    def scale_down(self):
        # The fourth pod must not wait for a fifth that never starts.
        helm(REPOSITORY, "--set=replicas=5")
        wait_until("a fifth pod is pending", lambda: len(get("pods")) == 5)
        streamgauge("broker", "remove", "4")
        self.assertEqual(get("pods")["streamgauge-4"]["status"]["phase"], "Pending")
        before = pod_ids()
        helm(REPOSITORY, "--set=replicas=3")
        self.wait_for_pods(3)
        self.assertIn("is removed", streamgauge("broker", "remove", "4"))
        self.assertLess(pod_ids(), before)
        self.assertEqual(brokers_with_replicas(), {1, 2, 3})

    def lose_a_volume(self):
        def volume():
            claim = get("persistentvolumeclaims")["data-streamgauge-1"]
            return f"/srv/{claim['spec']['volumeName']}"

        lost = volume()
        broker = "$(pgrep --full '^streamgauge serve .*--node-id 2 ')"
        self.cluster.node.run(f"kill -KILL {broker}; rm -r {lost}")
        run("kubectl", "delete", "pvc/data-streamgauge-1", "pod/streamgauge-1")
        self.wait_for_pods(3)
        self.assertNotEqual(volume(), lost)
        for partition, order in enumerate(self.shop.sent[:PARTITIONS]):
            log = f"{volume()}/data/orders-{partition}"
            self.cluster.node.run(f"grep -rqF '{json.dumps(order)}' {log}")

    def close_the_shop(self):
        shop = self.shop
        shop.close()
        self.assertEqual(shop.errors, [])
        self.assertCountEqual(shop.acknowledged.values(), shop.sent)
        self.assertEqual(read("orders"), shop.acknowledged)

        # This page is true, and shows that a false one would have arrived.
        wait_until("the silence pages", lambda: self.webhook.pages)
        [page] = self.webhook.pages
        self.assertEqual(page["labels"]["alertname"], "FewOrders")
        self.assertGreater(epoch_ms(page["startsAt"]), shop.sent[-1]["at"])

        expected = {}
        for order in shop.sent:
            start = order["at"] - order["at"] % WINDOW_MS
            orders, revenue = expected.get(start, (0, 0))
            expected[start] = orders + 1, revenue + order["amount"]
        rows = [row for _, row in sorted(read("sales").items())]
        results = [(epoch_ms(it["window_start"]), (it["orders"], it["revenue"])) for it in rows]
        self.assertEqual(dict(results), expected)
        self.assertEqual(len(set(results)), len(results), "a result is repeated")
        report = f"{len(shop.sent)} records in {len(expected)} windows with {len(rows)} results"
        print(f"\n{report}; longest wait {shop.wait_seconds_max:.1f} s", end=" ", file=sys.stderr)

    def keep_a_broker_down(self):
        """Shows that built-in alerts reach the webhook too."""
        run("kubectl", "cordon", "guest")
        run("kubectl", "delete", "pod/streamgauge-2")
        wait_until(
            "the missing broker pages",
            lambda: any(it["labels"]["alertname"] == "BrokerDown" for it in self.webhook.pages),
        )

    def uninstall(self):
        run("helm", "uninstall", "streamgauge")
        wait_until("no pod waits for the others", lambda: not get("pods"), interval_seconds=1)
        self.assertIn("data-streamgauge-0", get("persistentvolumeclaims"))

    def wait_for_pods(self, count, without=frozenset()):
        def are_ready():
            pods = get("pods").values()
            for status in (it for pod in pods for it in pod["status"].get("containerStatuses", [])):
                self.assertEqual(status["restartCount"], 0, status)
            ready = [it for it in pods if is_ready(it) and it["metadata"]["uid"] not in without]
            return len(pods) == len(ready) == count

        wait_until(f"{count} pods are ready", are_ready, interval_seconds=1)

    def wait_for_results(self):
        now_ms = time.time() * 1000
        wait_until(
            "the job has closed the current window",
            lambda: any(epoch_ms(it["window_end"]) > now_ms for it in read("sales").values()),
            interval_seconds=5,
        )
