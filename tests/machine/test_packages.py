"""The Debian package under systemd, and the image and the compose files in a Docker engine."""

import json
import os
import re
import subprocess
import sys
import unittest
from functools import partial
from pathlib import Path

from machine import PROGRAM, REPOSITORY, WORK, Machine, make_payload, wait_until

# The highest exposure that `systemd-analyze security` may find, from 0 to 10.
EXPOSURE_MAX = 2.5
DROP_INS = "/etc/systemd/system/streamgauge.service.d"
SETTINGS = "/etc/streamgauge/streamgauge.yaml"
JOB = """\
topic: totals
from: { topic: orders }
group_by: [shop]
aggregate: { revenue: sum(amount) }
"""

machine: Machine


def setUpModule() -> None:
    global machine
    packages, base = WORK / "packages", Path(os.environ["CACHE"]) / "packaging/debian.tar"
    # The real notices need cargo, and tests/packaging checks them.
    options: list[str | Path] = ["--binary", PROGRAM, "--notices", REPOSITORY / "LICENSE"]
    options += ["--out", packages, "--base", base]
    build = REPOSITORY / "packaging/build.sh"
    subprocess.run([build, *options, "deb", "image"], check=True, stdout=subprocess.DEVNULL)
    payload = make_payload(*packages.iterdir(), *(REPOSITORY / "packaging/compose").iterdir())
    machine = Machine(payload, systemd=True)
    unittest.addModuleCleanup(machine.close)
    machine.write("/run/job.yaml", JOB)


def start_job(streamgauge: str = "streamgauge") -> None:
    """`streamgauge` is the command that runs the program."""
    machine.run(f"{streamgauge} topic create orders -p 3; {streamgauge} apply -f - </run/job.yaml")


def order(amount: int, kcat: str = "-b localhost:9092") -> None:
    machine.run(f"""echo '{{"shop":"elm","amount":{amount}}}' | kcat -P -t orders {kcat}""")


class PackageTest(unittest.TestCase):
    def assert_totals(self, expected: list[int], kcat: str = "-b localhost:9092") -> None:
        """Waits for as many results of the job, and compares all that it has written."""

        def read() -> list[int]:
            results = machine.run(f"kcat -C -t totals -e -q {kcat}")
            return [json.loads(line)["revenue"] for line in results.splitlines()]

        wait_until(f"the totals are {expected}", lambda: len(read()) >= len(expected))
        self.assertEqual(read(), expected)


class Systemd(PackageTest):
    def setUp(self) -> None:
        self.addCleanup(
            machine.run,
            f"""
            dpkg --purge streamgauge
            rm -rf /var/lib/streamgauge /etc/streamgauge {DROP_INS}
            systemctl reset-failed
            """,
        )
        machine.run("dpkg --install /payload/*.deb")
        # A system call that the unit denies must end the broker, or it could go unnoticed.
        machine.write(f"{DROP_INS}/strict.conf", "[Service]\nSystemCallErrorNumber=kill\n")

    def show(self, name: str) -> str:
        return machine.run(f"systemctl show --value --property={name} streamgauge")

    def wait_until_ready(self, url: str = "localhost:9644", restarts: int = 0) -> None:
        def is_ready() -> bool:
            if int(self.show("NRestarts")) > restarts:
                self.fail(machine.run("journalctl --lines=30 --unit=streamgauge"))
            return machine.succeeds(f"curl --fail --silent {url}/readyz")

        wait_until("the broker is ready", is_ready)

    def start(self, settings: str, drop_in: str = "", url: str = "localhost:9644") -> None:
        machine.write(SETTINGS, settings)
        machine.write(f"{DROP_INS}/local.conf", f"[Service]\n{drop_in}\n")
        machine.run("systemctl daemon-reload; systemctl start streamgauge")
        self.wait_until_ready(url)

    def stop(self, restarts: int = 0) -> None:
        self.assertEqual(int(self.show("NRestarts")), restarts)
        machine.run("systemctl stop streamgauge")
        self.assertEqual(self.show("Result"), "success")

    def test_a_job_survives_a_kill_an_upgrade_and_a_purge(self) -> None:
        self.assertEqual(self.show("ActiveState"), "inactive")
        machine.run("systemctl enable --now streamgauge")
        self.wait_until_ready()
        start_job()
        order(10)
        self.assert_totals([10])

        machine.run("systemctl kill --signal=KILL streamgauge")
        wait_until("systemd restarts the broker", lambda: self.show("NRestarts") != "0")
        self.wait_until_ready(restarts=1)
        order(20)
        self.assert_totals([10, 30])

        pid = self.show("MainPID")
        machine.run("dpkg --install /payload/*.deb")
        self.assertEqual(self.show("MainPID"), pid, "an upgrade has restarted the broker")
        machine.run("dpkg --purge streamgauge")
        self.assertEqual(self.show("ActiveState"), "inactive")
        left = machine.run("find /etc -name streamgauge.service -o -name streamgauge")
        self.assertEqual(left, "")

        machine.run("dpkg --install /payload/*.deb; systemctl start streamgauge")
        self.wait_until_ready()
        order(5)
        self.assert_totals([10, 30, 35])
        self.stop()

    def test_the_broker_runs_in_a_sandbox(self) -> None:
        self.start("log.dirs: /var/lib/streamgauge\nhttp.listeners: 127.0.0.1:9644\n")
        status = machine.run(f"cat /proc/{self.show('MainPID')}/status")
        for line in r"Uid:\s[1-9]", r"CapEff:\s0+$", r"NoNewPrivs:\s1", r"Seccomp:\s2":
            self.assertRegex(status, f"(?m)^{line}")
        # These read the system's limits and figures.
        metrics = machine.run("curl --fail --silent localhost:9644/metrics")
        self.assertRegex(metrics, r"(?m)^streamgauge_private_memory_bytes [1-9]")
        self.assertRegex(metrics, r"(?m)^process_max_fds 100000$")
        self.stop()

        report = machine.run("systemd-analyze security streamgauge")
        [exposure] = re.findall(r"Overall exposure level .*: ([\d.]+)", report)
        print(f"exposure {exposure}", end=" ", file=sys.stderr)
        self.assertLessEqual(float(exposure), EXPOSURE_MAX, report)

    def test_data_and_tiered_folders_may_be_wherever_the_user_can_write(self) -> None:
        for data, store in ("/home/kafka", "/tmp"), ("/var/tmp", "/srv"), ("/dev/shm", "/mnt"):
            data, store = f"{data}/data", f"{store}/store"
            machine.run(f"install -d -o streamgauge {data} {store}")
            self.start(
                f"log.dirs: {data}\n"
                "http.listeners: 127.0.0.1:9644\n"
                "remote.log.storage.system.enable: true\n"
                "remote.log.manager.task.interval.ms: 500\n"
                "streamgauge.remote.upload.interval.ms: 500\n"
                f"streamgauge.remote.url: file://{store}\n"
            )
            machine.run("streamgauge topic create orders -c remote.storage.enable=true")
            order(4711)
            # From outside the unit, the record must be visible in both.
            for folder in data, store:
                search = f"grep -rqF '\"amount\":4711' {folder}"
                wait_until(f"{folder} has the record", partial(machine.succeeds, search))
            self.stop()

    def test_certificates_may_be_anywhere_and_drop_ins_can_grant_access(self) -> None:
        low_port = "AmbientCapabilities=CAP_NET_BIND_SERVICE"
        strict = "ProtectSystem=strict\nProtectHome=yes\nPrivateTmp=yes"
        for folder, owner, port, drop_in in [
            ("/home/admin/certs", "streamgauge", 443, low_port),
            ("/etc/streamgauge/certs", "streamgauge", 9644, strict),
            ("/root/certs", "root", 9644, "AmbientCapabilities=CAP_DAC_READ_SEARCH"),
            ("/home/other/certs", "nobody", 443, "User=root"),
        ]:
            machine.run(f"""
                mkdir -p {folder}
                streamgauge certs --dir {folder} --broker 1=localhost
                chown -R {owner} {folder}
                chmod -R go= {folder}
            """)
            settings = (
                "log.dirs: /var/lib/streamgauge\n"
                f"http.listeners: https://localhost:{port}\n"
                f"ssl.keystore.location: {folder}/broker-1.pem\n"
            )
            self.start(settings, drop_in, f"--cacert {folder}/ca.pem https://localhost:{port}")
            self.stop()


class Docker(PackageTest):
    image: str

    @classmethod
    def setUpClass(cls) -> None:
        cls.addClassCleanup(machine.run, "systemctl stop docker.socket docker containerd")
        cls.image = machine.run("docker load --quiet --input /payload/*.oci.tar").split()[-1]

    def compose(self, file: str) -> str:
        compose = f"docker compose --file /payload/{file}"
        self.addCleanup(machine.run, f"{compose} down --volumes")
        return compose

    def test_the_image_stops_gracefully_and_keeps_its_volume(self) -> None:
        self.addCleanup(machine.run, "docker rm --force broker; docker volume rm streamgauge")
        run = "docker run -d --name broker -p 127.0.0.1:9092:9092 -p 127.0.0.1:9644:9644"
        run += f" -v streamgauge:/var/lib/streamgauge {self.image}"
        for amount in 10, 20:
            machine.run(f"docker rm --force broker; {run}")
            wait_until("it is ready", lambda: machine.succeeds("curl -fs localhost:9644/readyz"))
            order(amount)
            records = machine.run("kcat -C -t orders -e -q -b localhost:9092").splitlines()
            machine.run("docker stop --time 60 broker")
            self.assertEqual(machine.run("docker wait broker"), "0")
        self.assertEqual([json.loads(record)["amount"] for record in records], [10, 20])

    def test_one_broker_keeps_a_job_through_down_and_up(self) -> None:
        compose = self.compose("single.yaml")
        machine.run(f"{compose} up --detach --wait")
        start_job("docker exec -i streamgauge-streamgauge-1 streamgauge")
        order(10)
        self.assert_totals([10])
        machine.run(f"{compose} down; {compose} up --detach --wait")
        machine.run(f"""
            echo '{{"shop":"elm","amount":20}}' |
              docker run --rm -i --network streamgauge_default {self.image} \\
                streamgauge produce orders -b streamgauge:19092
        """)
        self.assert_totals([10, 30])
        self.assertIn("<html", machine.run("curl --fail --silent localhost:9644/"))

    def test_three_brokers_keep_a_job_through_down_and_up_and_the_loss_of_one(self) -> None:
        compose = self.compose("cluster.yaml")
        machine.run(f"{compose} up --detach --wait")
        start_job("docker exec -i streamgauge-cluster-broker-2-1 streamgauge")
        order(10, "-b localhost:9093")
        self.assert_totals([10], "-b localhost:9094")
        machine.run(f"{compose} down; {compose} up --detach --wait; {compose} stop broker-1")
        order(20, "-b localhost:9094 -X enable.idempotence=true")
        self.assert_totals([10, 30], "-b localhost:9093")
