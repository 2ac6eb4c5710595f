"""Runs the built image without a container engine.

A container is a chroot into an overlay of the unpacked image, with its own process, network and
host name namespaces. The containers share a bridge, and an /etc/hosts that stands in for DNS. The
test is their host: it reaches them by address, or through published ports.
"""

import contextlib
import functools
import itertools
import json
import os
import shlex
import signal
import socket
import subprocess
import tempfile
import threading
import time
import unittest
from pathlib import Path

PACKAGING = Path(__file__).resolve().parents[2] / "packaging"
WORK = Path(os.environ["WORK"])
PACKAGES = WORK / "packages"
HOSTS = WORK / "hosts"
DEADLINE_SECONDS = 60

addresses = (f"10.99.0.{number}" for number in itertools.count(2))


def run(*command, stdin="", check=True):
    command = [str(word) for word in command]
    result = subprocess.run(
        command, input=stdin, capture_output=True, text=True, timeout=DEADLINE_SECONDS
    )
    if check and result.returncode != 0:
        raise AssertionError(f"{shlex.join(command)}: {result.stdout}{result.stderr}")
    return result


def wait_until(what, condition):
    deadline = time.monotonic() + DEADLINE_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.05)


def package(pattern):
    [path] = PACKAGES.glob(pattern)
    return path


def http_status(address, path, host=None, port=9644, scheme="http"):
    header = ["--header", f"Host: {host}"] if host else []
    options = ["--silent", "--noproxy", "*", "--max-time", 2, "--output", os.devnull, *header]
    # The kubelet does not verify certificates either.
    options += ["--insecure"] if scheme == "https" else []
    url = f"{scheme}://{address}:{port}{path}"
    return int(run("curl", *options, "--write-out", "%{http_code}", url, check=False).stdout)


@functools.cache
def image():
    """Unpacks the image into WORK/rootfs, and returns its tag and its configuration."""
    layout = WORK / "layout"
    layout.mkdir()
    run("tar", "-xf", package("*.oci.tar"), "-C", layout)
    [manifest] = json.loads((layout / "manifest.json").read_text())
    [tag] = manifest["RepoTags"]
    run("umoci", "raw", "unpack", "--image", f"{layout}:{tag}", WORK / "rootfs")
    return tag, json.loads((layout / manifest["Config"]).read_text())["config"]


@functools.cache
def create_network():
    assert os.getpid() == 1, "start these tests with run.sh, which isolates them"
    run("mount", "-t", "tmpfs", "tmpfs", "/run")
    run("ip", "link", "set", "lo", "up")
    run("ip", "link", "add", "name", "bridge0", "up", "type", "bridge")
    run("ip", "address", "add", "10.99.0.1/24", "dev", "bridge0")
    HOSTS.write_text("127.0.0.1 localhost\n")
    run("mount", "--bind", HOSTS, "/etc/hosts")


def register(name, address, *aliases):
    """Without an address, the name no longer resolves."""
    lines = [line for line in HOSTS.read_text().splitlines() if line.split()[1] != name]
    lines += [" ".join([address, name, *aliases])] if address else []
    # Written in place and without truncating first, because running brokers read the file.
    with HOSTS.open("r+") as hosts:
        hosts.write("".join(f"{line}\n" for line in lines))
        hosts.truncate()


class Container:
    """`name` is the DNS name, and `mounts` maps paths in the container to directories."""

    def __init__(self, name, command=None, env=None, mounts=None, read_only=False):
        create_network()
        _, self.config = image()
        self.address = next(addresses)
        self.env = dict(pair.split("=", 1) for pair in self.config["Env"]) | (env or {})
        self.directory = Path(tempfile.mkdtemp(dir=WORK))
        self.root = self.directory / "root"
        self.connect()
        register(name, self.address)
        self.mount(mounts or {}, read_only)

        script = 'hostname "$1" && mount -t proc proc "$2/proc" && shift 2 && exec "$@"'
        namespaces = ["unshare", "--mount", "--uts", "--pid", "--kill-child"]
        setup = ["sh", "-c", script, "sh", name.split(".")[0], self.root]
        with open(self.directory / "out", "a") as out, open(self.directory / "err", "a") as err:
            # An engine also gives the container's output to its user.
            os.fchown(err.fileno(), *map(int, self.config["User"].split(":")))
            self.process = subprocess.Popen(
                [*self.network, *namespaces, *setup, *self.chroot(command or self.config["Cmd"])],
                stdin=subprocess.DEVNULL,
                stdout=out,
                stderr=err,
            )

    def connect(self):
        name = f"veth{self.address.split('.')[-1]}"
        run("ip", "netns", "add", name)
        peer = ["peer", "name", "eth0", "netns", name]
        run("ip", "link", "add", "name", name, "up", "master", "bridge0", "type", "veth", *peer)
        commands = f"link set lo up\nlink set eth0 up\naddress add {self.address}/24 dev eth0\n"
        run("ip", "-netns", name, "-batch", "-", stdin=commands)
        self.network = ["nsenter", f"--net=/run/netns/{name}"]

    def mount(self, mounts, read_only):
        upper, work = self.directory / "upper", self.directory / "work"
        for directory in (self.root, upper, work):
            directory.mkdir()
        layers = f"lowerdir={WORK}/rootfs,upperdir={upper},workdir={work}"
        run("mount", "-t", "overlay", "-o", layers, "overlay", self.root)
        (self.root / "etc/hosts").touch()
        for target, source in {"/dev": "/dev", "/etc/hosts": HOSTS, **mounts}.items():
            run("mount", "--mkdir", "--bind", source, f"{self.root}{target}")
        if read_only:
            run("mount", "-o", "remount,bind,ro", self.root)

    def chroot(self, command):
        user, group = self.config["User"].split(":")
        place = [f"--root={self.root}", f"--wd={self.config['WorkingDir']}"]
        identity = [f"--setuid={user}", f"--setgid={group}"]
        variables = [f"{name}={value}" for name, value in self.env.items()]
        return ["unshare", *place, *identity, "/usr/bin/env", "-i", *variables, *command]

    def exec(self, *command, **options):
        return run(*self.network, *self.chroot(command), **options)

    def spawn(self, command):
        """Starts a command in all namespaces of the container, as the kubelet starts a hook."""
        [pid] = run("pgrep", "--parent", self.process.pid).stdout.split()
        enter = ["nsenter", f"--target={pid}", "--net", "--mount", "--uts", "--pid"]
        return subprocess.Popen([*enter, *self.chroot(command)], stdin=subprocess.DEVNULL)

    def stdout(self):
        return (self.directory / "out").read_text()

    def log(self):
        return self.stdout() + (self.directory / "err").read_text()

    def wait_until(self, what, condition):
        def holds():
            assert self.process.poll() is None, f"the container exited:\n{self.log()}"
            return condition()

        wait_until(what, holds)

    def wait_until_healthy(self, check=("streamgauge-ready",)):
        self.wait_until("it is healthy", lambda: self.exec(*check, check=False).returncode == 0)

    def stop(self, number=signal.SIGTERM):
        """Signals the container's first process only, as an engine does. Returns its exit code."""
        if self.process.poll() is None:
            for pid in run("pgrep", "--parent", self.process.pid, check=False).stdout.split():
                os.kill(int(pid), number)
        return self.process.wait(DEADLINE_SECONDS)


def forward(source, target):
    with contextlib.suppress(OSError):
        while data := source.recv(65536):
            target.sendall(data)
    with contextlib.suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)
    source.close()


def proxy(listener, address):
    while True:
        try:
            client, _ = listener.accept()
        except OSError:
            return listener.close()
        try:
            server = socket.create_connection(address)
        except OSError:
            client.close()
            continue
        for pair in ((client, server), (server, client)):
            threading.Thread(target=forward, args=pair, daemon=True).start()


class ContainerTest(unittest.TestCase):
    def start(self, *arguments, **options):
        container = Container(*arguments, **options)
        self.addCleanup(container.stop, signal.SIGKILL)
        return container

    def publish(self, container, port, host_port):
        listener = socket.create_server(("127.0.0.1", host_port))
        self.addCleanup(listener.shutdown, socket.SHUT_RDWR)
        target = (container.address, port)
        threading.Thread(target=proxy, args=(listener, target), daemon=True).start()

    def volume(self):
        directory = tempfile.mkdtemp(dir=WORK)
        os.chown(directory, 1000, 1000)
        return directory

    def produce(self, bootstrap, value, *options):
        run("kcat", "-P", "-b", bootstrap, "-t", "orders", *options, stdin=f"{value}\n")

    def assert_records(self, bootstrap, values):
        records = run("kcat", "-C", "-b", bootstrap, "-t", "orders", "-e", "-q").stdout
        self.assertCountEqual(records.split(), values)
