"""The chart's NetworkPolicy on a node that enforces it.

This has a node of its own. With the controller, the emulated CPU needs minutes to replace a pod, so
`BrokerDown` would rightly fire in test_kubernetes.py.
"""

import json
import unittest

from cluster import HOST, Cluster, create, get, run
from machine import PROGRAM, REPOSITORY, wait_until
from test_kubernetes import build_image, helm, is_ready

BROKERS = [f"streamgauge-{ordinal}" for ordinal in range(3)]
CLIENT_PORTS = {9092, 9644}
PORTS = CLIENT_PORTS | {9093}
# An entry of networkPolicy.clients.
FROM_HOST = {"ipBlock": {"cidr": f"{HOST}/32"}}
# Connects to each ADDRESS/PORT, and prints it with the status of `timeout`.
PROBE = """
for target; do
  { timeout 20 bash -c ': <>"/dev/tcp/$0"' "$target"; echo "$target $?"; } &
done
wait
"""


def admit(*clients):
    return f"--set-json=networkPolicy.clients={json.dumps(clients)}"


def start_client_pod():
    """Starts a pod that is no broker, from the brokers' image."""
    broker = get("pods")["streamgauge-0"]["spec"]
    [container] = broker["containers"]
    client = {key: container[key] for key in ("image", "securityContext")}
    client |= {"name": "client", "command": ["sleep", "infinity"]}
    client |= {"resources": {"requests": {"cpu": "100m"}}}
    spec = {key: broker[key] for key in ("securityContext", "automountServiceAccountToken")}
    spec |= {"containers": [client], "terminationGracePeriodSeconds": 1}
    create("Pod", "client", spec=spec)
    wait_until("the client's pod is ready", lambda: is_ready(get("pods")["client"]))


def open_ports(pod=None):
    """Returns the ports of each broker that take a connection from a pod, or from the host."""
    brokers = {it["status"]["podIP"]: name for name, it in get("pods").items() if name != "client"}
    targets = [f"{address}/{port}" for address in brokers for port in PORTS]
    place = ["kubectl", "exec", pod, "--"] if pod else []
    output = run(*place, "bash", "-c", PROBE, "probe", *targets)
    statuses = dict(line.split() for line in output.splitlines())
    # A policy drops packets. A refusal would only show that nothing listens.
    assert set(statuses.values()) <= {"0", "124"}, f"neither open nor dropped:\n{output}"
    return {
        name: {port for port in PORTS if statuses[f"{address}/{port}"] == "0"}
        for address, name in brokers.items()
    }


def wait_for_brokers():
    def are_ready():
        pods = get("pods")
        return all(it in pods and is_ready(pods[it]) for it in BROKERS)

    wait_until("the brokers are ready", are_ready, interval_seconds=1)


class NetworkPolicy(unittest.TestCase):
    def test_only_brokers_reach_the_inter_broker_port(self):
        image = build_image(REPOSITORY, PROGRAM)
        cluster = self.enterContext(Cluster())
        cluster.boot(image, enforces_policies=True)
        cluster.create_volumes(len(BROKERS))
        helm(REPOSITORY, "--set=image.repository=streamgauge,storage.className=local")
        wait_for_brokers()
        start_client_pod()
        self.assertEqual(open_ports("client"), dict.fromkeys(BROKERS, CLIENT_PORTS))
        self.assertEqual(open_ports(), dict.fromkeys(BROKERS, set()))

        # This shows that only the policy keeps the probes from the inter-broker port.
        helm(REPOSITORY, "--set=networkPolicy.enabled=false")
        everything = dict.fromkeys(BROKERS, PORTS)
        wait_until("all ports are open", lambda: open_ports("client") == everything)
        self.assertEqual(open_ports(), everything)

        # Now the brokers are no clients, so a new one and the old one's hook need their own rule.
        helm(REPOSITORY, "--set=networkPolicy.enabled=true", admit(FROM_HOST))
        wait_until("no port is open to the pod", lambda: not any(open_ports("client").values()))
        run("kubectl", "delete", "pod/client", f"pod/{BROKERS[0]}")
        wait_for_brokers()
        self.assertEqual(open_ports(), dict.fromkeys(BROKERS, CLIENT_PORTS))
