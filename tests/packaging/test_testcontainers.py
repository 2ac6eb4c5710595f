"""Replays how the Kafka modules of Testcontainers start a container.

Each module sets variables, starts a shell that waits for a script, writes that script once it knows
the published port, and waits for a log line. docs/operations/containers.md names the versions that
these steps were taken from.
"""

import itertools

from containers import ContainerTest, run

RUNNING = "Transitioning from RECOVERY to RUNNING"
STARTED = "Kafka Server started"
TMP_SCRIPT = "/tmp/testcontainers_start.sh"
APACHE = "/etc/kafka/docker"
CONFLUENT = "/etc/confluent/docker"
EDIT_CONFIGURE = [
    f"sed -i /KAFKA_ZOOKEEPER_CONNECT/d {CONFLUENT}/configure",
    f"echo 'kafka-storage format --ignore-formatted' >> {CONFLUENT}/configure",
]
LAUNCH = [f"{CONFLUENT}/configure", f"{CONFLUENT}/launch"]
ENV = {
    "CLUSTER_ID": "4L6g3nShT-eMCtK--X86sw",
    "KAFKA_CONTROLLER_LISTENER_NAMES": "CONTROLLER",
    "KAFKA_CONTROLLER_QUORUM_VOTERS": "1@localhost:9094",
    "KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS": "0",
    "KAFKA_INTER_BROKER_LISTENER_NAME": "BROKER",
    "KAFKA_LISTENERS": "PLAINTEXT://0.0.0.0:9092,BROKER://0.0.0.0:9093,CONTROLLER://0.0.0.0:9094",
    "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP": (
        "BROKER:PLAINTEXT,PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT"
    ),
    "KAFKA_LOG_FLUSH_INTERVAL_MESSAGES": str(2**63 - 1),
    "KAFKA_NODE_ID": "1",
    "KAFKA_OFFSETS_TOPIC_NUM_PARTITIONS": "1",
    "KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR": "1",
    "KAFKA_PROCESS_ROLES": "broker,controller",
    "KAFKA_TRANSACTION_STATE_LOG_MIN_ISR": "1",
    "KAFKA_TRANSACTION_STATE_LOG_REPLICATION_FACTOR": "1",
}
BROKER_ID = {"KAFKA_BROKER_ID": "1"}
# The modules for Confluent's images publish port 9093.
SWAPPED = "PLAINTEXT://0.0.0.0:9093,BROKER://0.0.0.0:9092,CONTROLLER://0.0.0.0:9094"
CONFLUENT_ENV = BROKER_ID | {"KAFKA_LISTENERS": SWAPPED}

host_ports = itertools.count(22768)


class Testcontainers(ContainerTest):
    def replay(self, path, lines, others, phrase, env=None, port=9092, shell="", is_copied=True):
        """`others` are the advertised listeners besides the published one."""
        wait = f"while [ ! -f {path} ]; do sleep 0.1; done; {shell} {path}"
        env = {name: value for name, value in (ENV | (env or {})).items() if value}
        broker = self.start("kafka", ["sh", "-c", wait], env)
        host_port = next(host_ports)
        self.publish(broker, port, host_port)
        bootstrap = f"localhost:{host_port}"

        advertised = f"PLAINTEXT://{bootstrap},{others.format(address=broker.address)}"
        lines = ["#!/bin/bash", f"export KAFKA_ADVERTISED_LISTENERS={advertised}", *lines]
        write = f"cat >{path}.new && chmod 755 {path}.new && mv {path}.new {path}"
        if is_copied:
            run("chroot", broker.root, "sh", "-c", write, stdin="\n".join(lines))
        else:
            broker.exec("sh", "-c", write, stdin="\n".join(lines))

        if phrase:
            broker.wait_until(f"it prints {phrase}", lambda: phrase in broker.stdout())
            broker.exec("streamgauge-ready")
        else:
            sockets = [*broker.network, "ss", "-Hltn", f"sport = {port}"]
            broker.wait_until("its port is open", lambda: run(*sockets).stdout)
        self.produce(bootstrap, "hello")
        group = ["-G", "tests", "-X", "auto.offset.reset=earliest", "-c", 1, "orders"]
        self.assertEqual(run("kcat", "-b", bootstrap, *group).stdout, "hello\n")
        self.assertNotRegex(broker.log(), "not found|No such file|Permission denied|ERROR")

    def test_java(self):
        self.replay(TMP_SCRIPT, [f"{APACHE}/run"], "BROKER://kafka:9093", RUNNING)

    def test_java_with_a_listener_for_other_containers(self):
        protocols = "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP"
        env = {
            "KAFKA_LISTENERS": f"TC-0://kafka:19092,{ENV['KAFKA_LISTENERS']}",
            protocols: f"TC-0:PLAINTEXT,{ENV[protocols]}",
        }
        others = "BROKER://kafka:9093,TC-0://kafka:19092"
        self.replay(TMP_SCRIPT, [f"{APACHE}/run"], others, RUNNING, env)
        self.assert_records("kafka:19092", ["hello"])

    def test_dotnet(self):
        env = BROKER_ID | {"KAFKA_LISTENERS": ENV["KAFKA_LISTENERS"].replace("0.0.0.0", "")}
        # The module leaves a comma at the end of the list.
        others = "BROKER://{address}:9093,"
        self.replay("/testcontainers.sh", [f"exec {APACHE}/run"], others, RUNNING, env)

    def test_rust(self):
        path, lines = "/opt/kafka/testcontainers_start.sh", [f"{APACHE}/run"]
        env = BROKER_ID | {"KAFKA_NODE_ID": None, "KAFKA_LOG_FLUSH_INTERVAL_MESSAGES": None}
        self.replay(path, lines, "BROKER://localhost:9093", STARTED, env, is_copied=False)

    def test_go(self):
        lines = [f"source {CONFLUENT}/bash-config", *EDIT_CONFIGURE, f"echo > {CONFLUENT}/ensure"]
        env = CONFLUENT_ENV | {"CLUSTER_ID": None, "KAFKA_REST_BOOTSTRAP_SERVERS": SWAPPED}
        path = "/usr/sbin/testcontainers_start.sh"
        self.replay(path, lines + LAUNCH, "BROKER://kafka:9092", RUNNING, env, 9093, "bash")

    def test_python(self):
        lines = [*EDIT_CONFIGURE, f". {CONFLUENT}/bash-config", *LAUNCH]
        env = CONFLUENT_ENV | {
            "CLUSTER_ID": "MkU3OEVBNTcwNTJENDM2Qk",
            "KAFKA_LOG_FLUSH_INTERVAL_MESSAGES": "10000000",
        }
        self.replay("/tc-start.sh", lines, "BROKER://$(hostname -i):9092", STARTED, env, 9093, "sh")

    def test_node(self):
        # This module waits only until the port is open, which is earlier than the log line.
        env = CONFLUENT_ENV | {"KAFKA_CONFLUENT_SUPPORT_METRICS_ENABLE": "false"}
        self.replay(TMP_SCRIPT, [f"{CONFLUENT}/run"], "BROKER://kafka:9092", None, env, 9093)
