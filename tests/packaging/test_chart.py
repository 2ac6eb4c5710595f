"""Renders the Helm chart, and runs its pods as the StatefulSet controller and the kubelet would."""

import json
import signal
from pathlib import Path

import yaml
from containers import (
    DEADLINE_SECONDS,
    PACKAGING,
    WORK,
    ContainerTest,
    http_status,
    image,
    register,
    run,
)

CHART = PACKAGING / "helm/streamgauge"
REPOSITORY = "--set=image.repository=streamgauge"
READY_SERVICE = "demo-streamgauge-ready.shop.svc.cluster.local"


def render(*options, release="demo"):
    command = ["helm", "template", release, CHART, "--namespace=shop", REPOSITORY, *options]
    objects = yaml.safe_load_all(run(*command).stdout)
    return {(it["kind"], it["metadata"]["name"]): it for it in objects}


def settings(objects):
    return yaml.safe_load(objects["ConfigMap", "demo-streamgauge"]["data"]["streamgauge.yaml"])


class Chart(ContainerTest):
    def setUp(self):
        self.volumes = {}
        self.apply("--set=replicas=4")

    def apply(self, *options):
        """Renders the chart for the pods that start from now on."""
        self.objects = render(*options)
        self.spec = self.objects["StatefulSet", "demo-streamgauge"]["spec"]
        [self.container] = self.spec["template"]["spec"]["containers"]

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
        sources["secrets"] = WORK / "secrets"
        volumes = self.spec["template"]["spec"]["volumes"]
        sources |= {it["name"]: self.volume() for it in volumes if "emptyDir" in it}
        for file, text in self.objects["ConfigMap", "demo-streamgauge"]["data"].items():
            Path(sources["config"], file).write_text(text)
        mounts = {it["mountPath"]: sources[it["name"]] for it in self.container["volumeMounts"]}
        domain = f"{self.spec['serviceName']}.shop.svc.cluster.local"
        host = f"{name}.{domain}"
        pod = self.start(host, self.container["command"], env, mounts, read_only=True)
        register(host, pod.address, domain)
        self.addCleanup(register, host, None)
        return pod

    def start_stuck_pod(self, ordinal):
        """Starts a pod that has an address, and never answers."""
        command = self.container["command"]
        self.container["command"] = ["sh", "-c", "echo started && exec sleep infinity"]
        pod = self.start_pod(ordinal)
        self.container["command"] = command
        pod.wait_until("it has started", pod.stdout)
        return pod

    def passes(self, pod, probe):
        request = self.container[probe]["httpGet"]
        ports = {it["name"]: it["containerPort"] for it in self.container["ports"]}
        port, scheme = ports[request["port"]], request["scheme"].lower()
        return http_status(pod.address, request["path"], port=port, scheme=scheme) == 200

    def wait_until_ready(self, pod):
        for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
            pod.wait_until(f"{probe} passes", lambda probe=probe: self.passes(pod, probe))

    def start_cluster(self, count):
        pods = [self.start_pod(ordinal) for ordinal in range(count)]
        for pod in pods:
            self.wait_until_ready(pod)
        register(READY_SERVICE, pods[0].address)
        return pods

    def delete(self, pod, is_patient=True):
        """Starts the pod's preStop hook. The kubelet sends SIGTERM once that has ended."""
        command = self.container["lifecycle"]["preStop"]["exec"]["command"]
        hook = pod.spawn(command if is_patient else [*command[:-1], "0"])
        self.addCleanup(hook.wait, DEADLINE_SECONDS)
        self.addCleanup(pod.stop, signal.SIGKILL)
        return hook

    def assert_waits(self, pod, hook, ordinal):
        def has_decided():
            return f"waiting for demo-streamgauge-{ordinal}" in pod.log() or hook.poll() is not None

        pod.wait_until("the hook has decided", has_decided)
        self.assertIsNone(hook.poll(), pod.log())

    def assert_stops(self, pod, hook, reason=""):
        self.assertEqual(hook.wait(DEADLINE_SECONDS), 0)
        self.assertIn(reason, pod.log())
        self.assertEqual(pod.stop(), 0)

    def test_pods_get_a_service_account_on_request(self):
        name = "demo-streamgauge"
        created = render("--set=serviceAccount.create=true,serviceAccount.annotations.role=r")
        self.assertEqual(created["ServiceAccount", name]["metadata"]["annotations"], {"role": "r"})
        named = render("--set=serviceAccount.name=ours")
        for objects, account in [(created, name), (named, "ours"), (render(), None)]:
            pod = objects["StatefulSet", name]["spec"]["template"]["spec"]
            self.assertEqual(pod.get("serviceAccountName"), account)

    def test_an_update_waits_for_a_pod_that_is_down_or_goes_down(self):
        self.apply()
        pods = self.start_cluster(3)
        pods[0].exec("streamgauge", "topic", "create", "orders")
        # The update switches TLS on, so old pods must understand the answers of new ones.
        secrets = WORK / "secrets"
        secrets.mkdir()
        key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", "-"]
        pem = run("openssl", "req", "-x509", "-subj", "/CN=broker", *key).stdout
        (secrets / "broker.pem").write_text(pem)
        self.apply(
            "--set=secretName=tls,config.http.listeners=https://[::]:9644",
            "--set=config.ssl.keystore.type=PEM",
            "--set=config.ssl.keystore.location=/etc/streamgauge/secrets/broker.pem",
        )

        for ordinal in (2, 1):
            pods[0].stop(signal.SIGKILL)
            hook = self.delete(pods[ordinal])
            self.assert_waits(pods[ordinal], hook, 0)
            self.produce(pods[ordinal].address, ordinal)
            self.assertIsNone(hook.poll())
            pods[0] = self.start_pod(0)
            self.assert_stops(pods[ordinal], hook)
            self.assertTrue(self.passes(pods[0], "livenessProbe"))
            pods[ordinal] = self.start_pod(ordinal)
            self.wait_until_ready(pods[ordinal])

        for pod in pods:
            pod.stop(signal.SIGKILL)
        self.assert_records(self.start_cluster(3)[0].address, ["2", "1"])

    def test_a_pod_waits_for_added_brokers_too_but_not_in_vain(self):
        self.apply("--set=replicas=5")
        pods = self.start_cluster(4)
        self.start_stuck_pod(4)
        hook = self.delete(pods[3], is_patient=False)
        self.assert_waits(pods[3], hook, 4)
        register(READY_SERVICE, None)
        self.assert_stops(pods[3], hook, "all running brokers are being deleted")

        register(READY_SERVICE, pods[0].address)
        stuck = self.start_stuck_pod(3)
        self.assertEqual(self.delete(stuck, is_patient=False).wait(DEADLINE_SECONDS), 0)
        self.assertIn("this broker is not ready, and a majority is", stuck.log())

        for pod in pods[:3]:
            pod.stop(signal.SIGKILL)
        self.assertEqual(self.delete(stuck, is_patient=False).wait(DEADLINE_SECONDS), 0)
        self.assertIn("no broker is ready", stuck.log())

    def test_scaling_down_does_not_wait_for_a_pod_that_never_started(self):
        # The kubelet does not refresh the volumes of a terminating pod, so they still say 5.
        self.apply("--set=replicas=5")
        pods = self.start_cluster(4)
        self.assert_stops(pods[3], self.delete(pods[3]))

    def test_commands_in_a_pod_can_write_temporary_files(self):
        self.apply("--set=replicas=1,founders=1")
        [pod] = self.start_cluster(1)
        pod.exec("streamgauge", "import", "orders", "-", stdin='{"shop":"elm"}\n')
        self.assert_records(pod.address, ['{"shop":"elm"}'])

    def test_a_cluster_forms_survives_a_rolling_update_and_grows(self):
        self.assertEqual(self.container["image"], image()[0])
        self.apply()
        pods = self.start_cluster(3)
        for host in ("demo-streamgauge", "demo-streamgauge.shop.svc"):
            self.assertEqual(http_status(pods[0].address, "/api/summary", f"{host}:9644"), 200)
        pods[0].exec("streamgauge", "topic", "create", "orders", "--partitions", "6")

        values = []
        for ordinal in (2, 1, 0):
            self.assert_stops(pods[ordinal], self.delete(pods[ordinal]))
            # With min.insync.replicas=2, this needs the pod that was restarted last to be in sync.
            other = pods[ordinal - 1].address
            for partition in range(6):
                values.append(f"{ordinal}-{partition}")
                self.produce(other, values[-1], "-p", partition)
            pods[ordinal] = self.start_pod(ordinal)
            self.wait_until_ready(pods[ordinal])
        self.assert_records(pods[0].address, values)

        self.apply("--set=replicas=4")
        joined = self.start_pod(3)
        self.wait_until_ready(joined)
        metadata = json.loads(run("kcat", "-LJ", "-b", joined.address, "-t", "orders").stdout)
        self.assertCountEqual([broker["id"] for broker in metadata["brokers"]], [1, 2, 3, 4])
        for partition in metadata["topics"][0]["partitions"]:
            self.assertEqual(len(partition["replicas"]), 3)

    def test_a_pod_that_loses_its_volume_rebuilds_its_replicas(self) -> None:
        self.apply()
        pods = self.start_cluster(3)
        pods[0].exec("streamgauge", "topic", "create", "orders")
        self.produce(pods[0].address, "before")
        pods[0].stop(signal.SIGKILL)
        del self.volumes[0]
        pods[0] = self.start_pod(0)
        self.wait_until_ready(pods[0])
        self.assert_stops(pods[2], self.delete(pods[2]))
        self.produce(pods[0].address, "after")
        self.assert_records(pods[0].address, ["before", "after"])

    def test_the_chart_has_what_a_cluster_needs_from_kubernetes(self):
        run("helm", "lint", "--strict", CHART, REPOSITORY)
        self.assertEqual(self.spec["podManagementPolicy"], "Parallel")
        self.assertEqual(self.container["readinessProbe"]["httpGet"]["path"], "/readyz")
        headless = self.objects["Service", self.spec["serviceName"]]["spec"]
        self.assertTrue(headless["publishNotReadyAddresses"])
        self.assertEqual(headless["selector"], self.spec["template"]["metadata"]["labels"])
        ready = self.objects["Service", READY_SERVICE.split(".")[0]]["spec"]
        self.assertEqual((ready["clusterIP"], ready["selector"]), ("None", headless["selector"]))
        self.assertNotIn("publishNotReadyAddresses", ready)
        # The grace period limits the preStop hook, also without a value, as with --reuse-values.
        reused = render("--set=gracePeriodSeconds=null")["StatefulSet", "demo-streamgauge"]["spec"]
        self.assertEqual(reused["template"], self.spec["template"])
        self.assertEqual(reused["template"]["spec"]["terminationGracePeriodSeconds"], 7 * 86400)
        self.assertEqual(self.container["livenessProbe"]["terminationGracePeriodSeconds"], 60)
        # A change of the pod template would restart all brokers when the cluster grows.
        smaller = render()["StatefulSet", "demo-streamgauge"]["spec"]
        self.assertEqual(smaller["template"], self.spec["template"])
        closed = render("--set-json=networkPolicy.clients=[]")["NetworkPolicy", "demo-streamgauge"]
        self.assertEqual(len(closed["spec"]["ingress"]), 1)

    def test_the_memory_limit_is_the_request_unless_it_is_set(self):
        for option, limits in [
            ("resources=null", {"memory": "1Gi"}),
            ("resources.limits.cpu=2", {"cpu": 2, "memory": "1Gi"}),
            ("resources.requests.memory=4Gi", {"memory": "4Gi"}),
            ("resources.limits.memory=512Mi", {"memory": "512Mi"}),
        ]:
            self.apply(f"--set={option}")
            self.assertEqual(self.container["resources"]["limits"], limits)
        # Without a request, Kubernetes takes the limit.
        self.assertNotIn("memory", self.container["resources"]["requests"])

    def test_nested_settings_override_flat_ones(self):
        flat = {"num.partitions": 2, "log.retention": {"ms": 1}, "log.segment.bytes": 2**30}
        values = WORK / "values.json"
        values.write_text(json.dumps({"config": flat}))
        nested = {
            "default.replication.factor": 2,
            "num.partitions": 5,
            "log.retention.ms": 7,
            "auto.create.topics.enable": False,
            "listener.security.protocol.map": "CLIENT:SSL",
        }
        options = [f"--set=config.{key}={value}" for key, value in nested.items()]
        found = settings(render("-f", values, *options, "--set=config.http.allowed.hosts={a,b}"))
        self.assertEqual(found.pop("http.allowed.hosts")[:3], ["a", "b", "demo-streamgauge"])
        expected = settings(self.objects) | {"log.segment.bytes": 2**30} | nested
        del expected["http.allowed.hosts"]
        self.assertEqual(found, expected)

    def test_the_probes_follow_any_listener_on_all_interfaces(self):
        for listeners, scheme in [
            ("[::]:9644", "HTTP"),
            ("http://:9644", "HTTP"),
            ("127.0.0.1:80, https://0.0.0.0:9644", "HTTPS"),
            (["https://[::]:443", "0.0.0.0:9644"], "HTTP"),
        ]:
            self.apply(f"--set-json=config={json.dumps({'http.listeners': listeners})}")
            self.assertEqual(self.container["readinessProbe"]["httpGet"]["scheme"], scheme)

    def test_a_release_name_gives_valid_names_or_is_rejected(self):
        for release in ("2026-prod", "a.b"):
            with self.assertRaisesRegex(AssertionError, "must start with a letter"):
                render(release=release)
        for release in ("a" * 53, "a" * 50 + "--b"):
            for _, name in render(release=release):
                self.assertRegex(name, "^[a-z]([-a-z0-9]{0,61}[a-z0-9])?$")

    def test_invalid_values_are_rejected_with_a_remedy(self):
        for option, message in [
            ("--set=image.repository=", "set image.repository"),
            ("--set=replicas=1", "set both to 1"),
            (r"--set=config.node\.id=7", "remove node.id"),
            ("--set=config.node.id=7", "remove node.id"),
            ("--set=config.log.dir=/data", "remove log.dir,"),
            ("--set=config.http.listeners=[::1]:9644", "the probes need"),
            (r"--set=config.http\.listeners=127.0.0.1:80", "the probes need"),
        ]:
            with self.assertRaisesRegex(AssertionError, message):
                render(option)
