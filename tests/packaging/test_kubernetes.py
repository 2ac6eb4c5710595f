"""Installs the Helm chart on a real control plane. It has no node, so the pods stay pending."""

import json
import os
import shutil
import subprocess
import unittest

from containers import PACKAGING, WORK, create_network, run, wait_until

CHART = PACKAGING / "helm/streamgauge"
SERVER = "https://127.0.0.1:26443"
ETCD = "http://127.0.0.1:22379"


def kubectl(*arguments, **options):
    return run("kubectl", *arguments, **options)


def get(kind, *arguments):
    return json.loads(kubectl("get", kind, *arguments, "--output=json").stdout)


def create(kind, name, api="v1", **fields):
    document = {"apiVersion": api, "kind": kind, "metadata": {"name": name}, **fields}
    kubectl("create", "--filename=-", stdin=json.dumps(document))


def upgrade(*options):
    image = "--set=image.repository=streamgauge"
    run("helm", "upgrade", "--install", "streamgauge", CHART, image, *options)


def pods():
    return {it["metadata"]["name"]: it for it in get("pods")["items"]}


def wait_for_pods(count):
    names = {f"streamgauge-{ordinal}" for ordinal in range(count)}
    wait_until(f"there are {count} pods", lambda: pods().keys() == names)
    return pods()


def ids(found):
    return {name: pod["metadata"]["uid"] for name, pod in found.items()}


class Kubernetes(unittest.TestCase):
    @classmethod
    def start(cls, *command):
        with open(WORK / f"{command[0]}.log", "w") as log:
            process = subprocess.Popen(command, stdout=log, stderr=log)
        cls.addClassCleanup(process.wait)
        cls.addClassCleanup(process.kill)

    @classmethod
    def setUpClass(cls):
        assert shutil.which("kube-apiserver"), "run.sh fetches it for `-k kubernetes`"
        create_network()
        key, tokens = WORK / "accounts.key", WORK / "tokens.csv"
        run("openssl", "genrsa", "-out", key, "2048")
        tokens.write_text("token,admin,1,system:masters\n")
        os.environ["KUBECONFIG"] = str(WORK / "kubeconfig")
        cluster = [f"--server={SERVER}", "--insecure-skip-tls-verify"]
        kubectl("config", "set-cluster", "test", *cluster)
        kubectl("config", "set-credentials", "admin", "--token=token")
        kubectl("config", "set-context", "test", "--cluster=test", "--user=admin")
        kubectl("config", "use-context", "test")

        cls.start(
            "etcd",
            f"--data-dir={WORK}/etcd",
            f"--listen-client-urls={ETCD}",
            f"--advertise-client-urls={ETCD}",
            "--listen-peer-urls=http://127.0.0.1:22380",
        )
        cls.start(
            "kube-apiserver",
            f"--etcd-servers={ETCD}",
            f"--cert-dir={WORK}/kubernetes-certs",
            "--bind-address=127.0.0.1",
            "--secure-port=26443",
            "--advertise-address=10.99.0.1",
            "--service-cluster-ip-range=10.98.0.0/24",
            f"--token-auth-file={tokens}",
            f"--service-account-issuer={SERVER}",
            f"--service-account-key-file={key}",
            f"--service-account-signing-key-file={key}",
        )
        wait_until(
            "the API server is ready",
            lambda: kubectl("get", "--raw=/readyz", check=False).returncode == 0,
        )
        cls.start(
            "kube-controller-manager",
            f"--kubeconfig={WORK}/kubeconfig",
            "--secure-port=0",
            "--leader-elect=false",
            "--controllers=statefulset,serviceaccount,garbagecollector,persistentvolume-binder",
        )

    def setUp(self):
        namespace = self._testMethodName.replace("_", "-")[:40].strip("-")
        create("Namespace", namespace)
        kubectl("label", "namespace", namespace, "pod-security.kubernetes.io/enforce=restricted")
        kubectl("config", "set-context", "--current", f"--namespace={namespace}")

    def test_restricted_pods_are_admitted_and_scaling_replaces_none(self):
        upgrade()
        before = wait_for_pods(3)
        resources = before["streamgauge-0"]["spec"]["containers"][0]["resources"]
        self.assertEqual([resources[it]["memory"] for it in ("requests", "limits")], ["1Gi"] * 2)
        for count in (4, 3):
            upgrade(f"--set=replicas={count}")
            self.assertLessEqual(ids(before).items(), ids(wait_for_pods(count)).items())
        with self.assertRaisesRegex(AssertionError, "updates to statefulset spec .* forbidden"):
            upgrade("--set=founders=1")

    def test_the_volumes_grow_as_the_guide_says(self):
        class_fields = {"provisioner": "example.com/none", "allowVolumeExpansion": True}
        create("StorageClass", "growing", "storage.k8s.io/v1", **class_fields)
        volume = {
            "storageClassName": "growing",
            "accessModes": ["ReadWriteOnce"],
            "capacity": {"storage": "10Gi"},
            "hostPath": {"path": "/unused"},
        }
        for ordinal in range(3):
            create("PersistentVolume", f"volume-{ordinal}", spec=volume)
        upgrade("--set=storage.className=growing")
        before = wait_for_pods(3)
        kubectl("wait", "pvc", "--all", "--for=jsonpath={.status.phase}=Bound")
        with self.assertRaisesRegex(AssertionError, "--cascade=orphan"):
            upgrade("--reuse-values", "--set=storage.size=50Gi")

        guide = (PACKAGING.parent / "docs/operations/containers.md").read_text()
        section = guide.partition("### Growing the volumes")[2].partition("\n#")[0]
        commands = [line for line in section.splitlines() if line.startswith("    ")]
        run("env", f"--chdir={PACKAGING.parent}", "bash", "-ec", "\n".join(commands))
        upgrade("--reset-then-reuse-values", "--set=replicas=4")
        self.assertLessEqual(ids(before).items(), ids(wait_for_pods(4)).items())
        sizes = [it["spec"]["resources"]["requests"]["storage"] for it in get("pvc")["items"]]
        self.assertEqual(sizes, ["50Gi"] * 4)

    def test_pods_without_the_hook_are_upgraded_only_if_that_risks_no_majority(self):
        def try_upgrade(ready, *options):
            """Reports the pods' states, as a kubelet does."""
            for ordinal in range(3):
                condition = {"type": "Ready", "status": str(ordinal < ready)}
                status = json.dumps({"status": {"phase": "Running", "conditions": [condition]}})
                kubectl("patch", f"pod/streamgauge-{ordinal}", "--subresource=status", "-p", status)
            wait_until(
                f"{ready} pods count as ready",
                lambda: get("statefulset/streamgauge")["status"].get("readyReplicas", 0) == ready,
            )
            upgrade("--dry-run=server", *options)

        upgrade()
        wait_for_pods(3)
        try_upgrade(2)
        # With OnDelete, the controller keeps the pods whose states the test sets.
        patch = [
            {"op": "replace", "path": "/spec/updateStrategy", "value": {"type": "OnDelete"}},
            {"op": "remove", "path": "/spec/template/spec/containers/0/lifecycle"},
        ]
        kubectl("patch", "statefulset/streamgauge", "--type=json", "-p", json.dumps(patch))
        with self.assertRaisesRegex(AssertionError, "only 2 of 3 brokers are ready"):
            try_upgrade(2)
        try_upgrade(2, "--set=skipUpgradeCheck=true")
        try_upgrade(3)
        try_upgrade(0)
