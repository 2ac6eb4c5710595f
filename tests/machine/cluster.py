"""A Kubernetes cluster whose only node is the guest.

    10.99.0.1      the host: etcd, the control plane, DNS, and the clients of a test
    10.99.0.2      the guest: the node's daemons, which guest/kubernetes.sh starts
    10.98.0.0/24   Services
    10.97.0.0/24   pods

The control plane runs on the host: even when idle, it would take a third of the emulated CPU. The
host's side is a network namespace whose only link is a TAP device to the guest, so neither side can
reach another network.
"""

import gzip
import io
import json
import os
import shutil
import signal
import ssl
import subprocess
import tarfile
import tempfile
import threading
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any
from unittest import mock

from machine import WORK, Machine, make_payload, wait_until

HOST = "10.99.0.1"
SERVER = f"https://{HOST}:26443"
ETCD = "http://127.0.0.1:22379"
DOMAIN = "default.svc.cluster.local"
# A key with its self-signed certificate, for the servers and the tokens of service accounts.
PEM = WORK / "cluster.pem"
KUBECONFIG = WORK / "kubeconfig"
CONTROLLERS = (
    "statefulset,serviceaccount,garbagecollector,endpointslice,disruption,"
    "persistentvolume-binder,pvc-protection,pv-protection"
)
QEMU = [
    *("-nic", "tap,ifname=guest,script=no,downscript=no,model=virtio-net-pci"),
    # The node has room for four brokers with the chart's requests, and not for five.
    *("-m", "5120"),
    # Newer processors make programs use AVX and `rep movsb`, which QEMU emulates slowly.
    *("-cpu", "Nehalem"),
]
# Timer interrupts, the clearing of pages and code at new addresses are expensive to emulate.
KERNEL = "highres=off nohz=off init_on_alloc=0 transparent_hugepage=never norandmaps preempt=none"


def run(*command: str | Path, stdin: str = "") -> str:
    result = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=600)
    assert result.returncode == 0, f"{command}\n{result.stdout}{result.stderr}"
    return result.stdout.strip()


def get(kind: str, api: str = "api/v1") -> dict[str, Any]:
    """Returns the objects of the default namespace by name, much faster than kubectl."""
    url = f"{SERVER}/{api}/namespaces/default/{kind}"
    request = urllib.request.Request(url, headers={"Authorization": "Bearer token"})
    with urllib.request.urlopen(request, context=ssl.create_default_context(cafile=PEM)) as answer:
        return {it["metadata"]["name"]: it for it in json.load(answer)["items"]}


def create(kind: str, name: str, api: str = "v1", **fields: object) -> None:
    document = {"apiVersion": api, "kind": kind, "metadata": {"name": name}, **fields}
    run("kubectl", "create", "--filename=-", stdin=json.dumps(document))


def decompress(image: Path) -> Path:
    """Returns the image in Docker's format with plain layers, which the guest imports faster."""
    plain = WORK / image.name
    with tarfile.open(image) as source, tarfile.open(plain, "w") as target:
        for member in source:
            if member.name != "oci-layout" and (file := source.extractfile(member)):
                data = file.read()
                data = gzip.decompress(data) if data.startswith(b"\x1f\x8b") else data
                member.size = len(data)
                target.addfile(member, io.BytesIO(data))
    return plain


def dns_records() -> Iterator[tuple[str, str]]:
    """Yields the addresses and names that Kubernetes specifies for Services."""
    slices = get("endpointslices", "apis/discovery.k8s.io/v1").values()
    for name, service in get("services").items():
        if service["spec"]["clusterIP"] != "None":
            yield service["spec"]["clusterIP"], name
            continue
        own = [it for it in slices if it["metadata"].get("generateName") == f"{name}-"]
        for endpoint in (endpoint for it in own for endpoint in it["endpoints"] or []):
            if endpoint["conditions"]["ready"]:
                yield endpoint["addresses"][0], name
                if "hostname" in endpoint:
                    yield endpoint["addresses"][0], f"{endpoint['hostname']}.{name}"


class Cluster(ExitStack):
    """Moves the calling thread into the cluster's network, until the cluster is closed."""

    def boot(self, *images: Path, enforces_policies: bool = False) -> None:
        self.enter_network()
        self.write_credentials()
        daemons = ["kubelet", "kube-proxy"]
        if enforces_policies:
            daemons.append("kube-network-policies")
        programs = [Path(shutil.which(it) or it) for it in daemons]
        payload = make_payload(PEM, KUBECONFIG, *programs, *map(decompress, images))
        self.node = Machine(payload, kernel_options=KERNEL, qemu_options=QEMU)
        self.callback(self.node.close)
        self.start_control_plane()
        self.start_dns()
        self.node.run("/payload/kubernetes.sh")
        for state in "create", "condition=Ready":
            run("kubectl", "wait", "node/guest", f"--for={state}", "--timeout=5m")

    def enter_network(self) -> None:
        outside = self.enter_context(open("/proc/thread-self/ns/net"))
        os.unshare(os.CLONE_NEWNET | os.CLONE_NEWNS)
        self.callback(os.setns, outside)
        links = f"""
            link set lo up
            tuntap add guest mode tap
            address add {HOST}/24 dev guest
            link set guest up
            route add 10.96.0.0/14 via 10.99.0.2
        """
        run("ip", "-batch", "-", stdin=links.strip())
        (WORK / "resolv.conf").write_text(f"nameserver {HOST}\n")
        run("mount", "--make-rprivate", "/")
        run("mount", "--bind", WORK / "resolv.conf", "/etc/resolv.conf")
        self.callback(run, "umount", "/etc/resolv.conf")
        variables = {"KUBECONFIG": str(KUBECONFIG), "KUBECACHEDIR": str(WORK / "kubectl")}
        # QEMU's lookups of translated code miss the host's TLB less often with huge pages.
        variables["GLIBC_TUNABLES"] = "glibc.malloc.hugetlb=1"
        self.enter_context(mock.patch.dict(os.environ, variables, no_proxy="*", NO_PROXY="*"))

    def write_credentials(self) -> None:
        key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", "-"]
        names = ["-subj", "/CN=cluster", "-addext", f"subjectAltName=IP:{HOST}"]
        PEM.write_text(run("openssl", "req", "-x509", *key, *names))
        (WORK / "tokens.csv").write_text("token,admin,1,system:masters\n")
        cluster = [f"--server={SERVER}", "--insecure-skip-tls-verify"]
        run("kubectl", "config", "set-cluster", "test", *cluster)
        run("kubectl", "config", "set-credentials", "admin", "--token=token")
        run("kubectl", "config", "set-context", "test", "--cluster=test", "--user=admin")
        run("kubectl", "config", "use-context", "test")

    def start(self, *command: str) -> subprocess.Popen[bytes]:
        with open(WORK / f"{command[0]}.log", "w") as log:
            guarded = ["setpriv", "--pdeathsig=KILL", *command]
            process = self.enter_context(subprocess.Popen(guarded, stdout=log, stderr=log))
        self.callback(process.kill)
        return process

    def start_control_plane(self) -> None:
        self.start(
            "etcd",
            f"--data-dir={tempfile.mkdtemp(dir=WORK)}",
            f"--listen-client-urls={ETCD}",
            f"--advertise-client-urls={ETCD}",
            "--listen-peer-urls=http://127.0.0.1:22380",
            "--unsafe-no-fsync",
        )
        self.start(
            "kube-apiserver",
            f"--etcd-servers={ETCD}",
            f"--advertise-address={HOST}",
            "--secure-port=26443",
            f"--tls-cert-file={PEM}",
            f"--tls-private-key-file={PEM}",
            f"--token-auth-file={WORK}/tokens.csv",
            f"--service-account-issuer={SERVER}",
            f"--service-account-key-file={PEM}",
            f"--service-account-signing-key-file={PEM}",
            "--service-cluster-ip-range=10.98.0.0/24",
            "--kubelet-preferred-address-types=InternalIP",
            # No controller would remove the taint of a new node.
            "--disable-admission-plugins=TaintNodesByCondition",
        )
        probe = ["kubectl", "get", "--raw=/readyz"]
        wait_until(
            "the API server is ready",
            lambda: subprocess.run(probe, capture_output=True).returncode == 0,
        )
        options = [f"--kubeconfig={KUBECONFIG}", "--secure-port=0", "--leader-elect=false"]
        self.start("kube-controller-manager", *options, f"--controllers={CONTROLLERS}")
        self.start("kube-scheduler", *options)

    def start_dns(self) -> None:
        """dnsmasq stands in for CoreDNS. It follows the API server, and caches nothing."""
        hosts, stopped = WORK / "hosts", threading.Event()
        hosts.touch()
        dnsmasq = self.start(
            "dnsmasq",
            *("--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts"),
            *("--local=/#/", f"--addn-hosts={hosts}"),
        )
        # SIGHUP would end it until it has started.
        wait_until("dnsmasq runs", lambda: "started" in (WORK / "dnsmasq.log").read_text())

        def follow() -> None:
            while not stopped.wait(1):
                text = "".join(f"{address} {name}.{DOMAIN}\n" for address, name in dns_records())
                if text != hosts.read_text():
                    hosts.with_suffix(".new").write_text(text)
                    hosts.with_suffix(".new").replace(hosts)
                    dnsmasq.send_signal(signal.SIGHUP)

        follower = threading.Thread(target=follow)
        follower.start()
        self.callback(follower.join)
        self.callback(stopped.set)

    def create_volumes(self, count: int) -> None:
        """Creates local volumes of the class `local`, each the guest's directory /srv/NAME."""
        binding = {"provisioner": "kubernetes.io/no-provisioner"}
        binding |= {"volumeBindingMode": "WaitForFirstConsumer"}
        create("StorageClass", "local", "storage.k8s.io/v1", **binding)
        guest = {"key": "kubernetes.io/hostname", "operator": "In", "values": ["guest"]}
        affinity = {"required": {"nodeSelectorTerms": [{"matchExpressions": [guest]}]}}
        for name in (f"volume-{number}" for number in range(count)):
            self.node.run(f"mkdir /srv/{name}")
            volume = {
                "storageClassName": "local",
                "accessModes": ["ReadWriteOnce"],
                "capacity": {"storage": "10Gi"},
                "local": {"path": f"/srv/{name}"},
                "nodeAffinity": affinity,
            }
            create("PersistentVolume", name, spec=volume)
