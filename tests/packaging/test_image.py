"""The image by itself, and with the compose files."""

import json

from containers import PACKAGING, ContainerTest, http_status, image, run

KAFKA_RUN = ["/etc/kafka/docker/run"]


class Image(ContainerTest):
    def test_a_broker_stops_gracefully_and_keeps_its_records_on_the_volume(self):
        mounts = {path: self.volume() for path in image()[1]["Volumes"]}
        for value, command in [("first", None), ("second", KAFKA_RUN)]:
            broker = self.start("broker", command, mounts=mounts)
            broker.wait_until_healthy()
            broker.exec("streamgauge", "produce", "orders", stdin=value)
            self.assertEqual(broker.stop(), 0)
            self.assertIn("stopping", broker.log())
        broker = self.start("broker", mounts=mounts)
        self.publish(broker, 9092, 9092)
        broker.wait_until_healthy()
        self.assert_records("localhost:9092", ["first", "second"])

    def test_an_invalid_variable_sets_the_exit_code(self):
        for command in [None, KAFKA_RUN]:
            broker = self.start("broker", command, {"KAFKA_NUM_PARTITIONS": "many"})
            self.assertEqual(broker.process.wait(60), 1)
            self.assertIn("KAFKA_NUM_PARTITIONS", broker.log())
            self.assertNotIn("RUNNING", broker.log())

    def test_the_health_check_follows_http_listeners(self):
        moved = self.start("moved", env={"STREAMGAUGE_HTTP_LISTENERS": "0.0.0.0:8080"})
        moved.wait_until_healthy()
        without = self.start("without", KAFKA_RUN, {"STREAMGAUGE_HTTP_LISTENERS": ""})
        without.wait_until("it explains", lambda: "must be a port without TLS" in without.log())


class Compose(ContainerTest):
    def up(self, file):
        model = run("docker-compose", "-f", PACKAGING / "compose" / file, "config", "--format=json")
        services = json.loads(model.stdout)["services"]
        containers = {}
        for name, service in services.items():
            self.assertEqual(service["image"], image()[0])
            mounts = {volume["target"]: self.volume() for volume in service["volumes"]}
            self.assertCountEqual(mounts, image()[1]["Volumes"])
            containers[name] = self.start(name, service["command"], service["environment"], mounts)
            for port in service["ports"]:
                self.assertEqual(port["host_ip"], "127.0.0.1")
                self.publish(containers[name], port["target"], int(port["published"]))
        for name, container in containers.items():
            container.wait_until_healthy(services[name]["healthcheck"]["test"][1:])
            self.assertEqual(http_status(name, "/api/summary"), 200)
        return containers

    def test_one_broker_serves_the_host_and_other_containers(self):
        self.up("single.yaml")
        self.produce("localhost:9092", "from-host")
        client = self.start("client", ["sleep", "infinity"])
        client.exec("streamgauge", "produce", "orders", "-b", "streamgauge:19092", stdin="inside")
        self.assert_records("localhost:9092", ["from-host", "inside"])
        self.assertEqual(http_status("localhost", "/"), 200)

    def test_three_brokers_survive_the_loss_of_one(self):
        brokers = self.up("cluster.yaml")
        brokers["broker-2"].exec("streamgauge", "topic", "create", "orders", "--partitions", "3")
        brokers["broker-3"].exec("streamgauge", "produce", "orders", stdin="inside")
        self.assertEqual(brokers["broker-1"].stop(), 0)
        self.produce("localhost:9093", "from-host")
        self.assert_records("localhost:9094", ["inside", "from-host"])
