"""Renders the Helm chart, and runs its pods as the StatefulSet controller and the kubelet would."""

import json
from pathlib import Path

import yaml
from containers import PACKAGING, ContainerTest, http_status, image, run

CHART = PACKAGING / "helm/streamgauge"
REPOSITORY = "--set=image.repository=streamgauge"


def render(*options):
    output = run("helm", "template", "demo", CHART, "--namespace=shop", REPOSITORY, *options).stdout
    return {(it["kind"], it["metadata"]["name"]): it for it in yaml.safe_load_all(output)}


class Chart(ContainerTest):
    def setUp(self):
        self.objects = render("--set=replicas=4")
        self.spec = self.objects["StatefulSet", "demo-streamgauge"]["spec"]
        [self.container] = self.spec["template"]["spec"]["containers"]
        self.volumes = {}

    def start_pod(self, ordinal):
        """Every start gives the pod a new address, under the same name."""
        name = f"demo-streamgauge-{ordinal}"
        fields = {"metadata.name": name}
        env = {
            it["name"]: it.get("value") or fields[it["valueFrom"]["fieldRef"]["fieldPath"]]
            for it in self.container["env"]
        }
        if ordinal not in self.volumes:
            self.volumes[ordinal] = self.volume()
        sources = {"data": self.volumes[ordinal], "config": self.volume()}
        for file, text in self.objects["ConfigMap", "demo-streamgauge"]["data"].items():
            Path(sources["config"], file).write_text(text)
        mounts = {it["mountPath"]: sources[it["name"]] for it in self.container["volumeMounts"]}
        host = f"{name}.{self.spec['serviceName']}.shop.svc.cluster.local"
        return self.start(host, self.container["command"], env, mounts, read_only=True)

    def passes(self, pod, probe):
        request = self.container[probe]["httpGet"]
        ports = {it["name"]: it["containerPort"] for it in self.container["ports"]}
        return http_status(pod.address, request["path"], port=ports[request["port"]]) == 200

    def wait_until_ready(self, pod):
        for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
            pod.wait_until(f"{probe} passes", lambda probe=probe: self.passes(pod, probe))

    def test_a_cluster_forms_survives_a_rolling_update_and_grows(self):
        self.assertEqual(self.container["image"], image()[0])
        pods = [self.start_pod(ordinal) for ordinal in range(3)]
        for pod in pods:
            self.wait_until_ready(pod)
        for host in ("demo-streamgauge", "demo-streamgauge.shop.svc"):
            self.assertEqual(http_status(pods[0].address, "/api/summary", f"{host}:9644"), 200)
        pods[0].exec("streamgauge", "topic", "create", "orders", "--partitions", "6")

        values = []
        for ordinal in (2, 1, 0):
            self.assertEqual(pods[ordinal].stop(), 0)
            # With min.insync.replicas=2, this needs the pod that was restarted last to be in sync.
            other = pods[ordinal - 1].address
            for partition in range(6):
                values.append(f"{ordinal}-{partition}")
                self.produce(other, values[-1], "-p", partition)
            pods[ordinal] = self.start_pod(ordinal)
            self.wait_until_ready(pods[ordinal])
        self.assert_records(pods[0].address, values)

        joined = self.start_pod(3)
        self.wait_until_ready(joined)
        metadata = json.loads(run("kcat", "-LJ", "-b", joined.address, "-t", "orders").stdout)
        self.assertCountEqual([broker["id"] for broker in metadata["brokers"]], [1, 2, 3, 4])
        for partition in metadata["topics"][0]["partitions"]:
            self.assertEqual(len(partition["replicas"]), 3)

    def test_the_chart_has_what_a_cluster_needs_from_kubernetes(self):
        run("helm", "lint", "--strict", CHART, REPOSITORY)
        self.assertEqual(self.spec["podManagementPolicy"], "Parallel")
        self.assertEqual(self.container["readinessProbe"]["httpGet"]["path"], "/readyz")
        headless = self.objects["Service", self.spec["serviceName"]]["spec"]
        self.assertTrue(headless["publishNotReadyAddresses"])
        self.assertEqual(headless["selector"], self.spec["template"]["metadata"]["labels"])
        # A change of the pod template would restart all brokers when the cluster grows.
        smaller = render()["StatefulSet", "demo-streamgauge"]["spec"]
        self.assertEqual(smaller["template"], self.spec["template"])
        closed = render("--set-json=networkPolicy.clients=[]")["NetworkPolicy", "demo-streamgauge"]
        self.assertEqual(len(closed["spec"]["ingress"]), 1)

    def test_invalid_values_are_rejected_with_a_remedy(self):
        for option, message in [
            ("--set=image.repository=", "set image.repository"),
            ("--set=replicas=1", "set both to 1"),
            (r"--set=config.node\.id=7", "remove node.id"),
            (r"--set=config.http\.listeners=127.0.0.1:80", "the probes need"),
        ]:
            with self.assertRaisesRegex(AssertionError, message):
                render(option)
