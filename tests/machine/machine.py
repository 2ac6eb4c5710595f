"""A Debian guest in QEMU, with one emulated CPU and, unless a test adds one, no network device.

    /dev/nvme0n1   the root file system of bootstrap.sh; each boot starts from the same state
    /dev/vda       /payload, read-only: guest/ and the files that a test brings
    /dev/vdb       a disk that outlives the guest, if the test has one
    virtio port 1  scripts for guest/agent.sh
    other ports    connections to servers in the guest

The host's end of each port is a socket pair, so the tests open no port on the host.
"""

import os
import shlex
import shutil
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterable
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]
PROGRAM = Path(os.environ["STREAMGAUGE_BIN"])
GUEST = Path(os.environ["GUEST"])
WORK = Path(os.environ["WORK"])
DEADLINE_SECONDS = 600
CONNECTIONS_MAX = 4
# A slow disk leaves time to cut the power between a write and the end of its sync.
DISK_WRITES_PER_SECOND = 500


def make_disk(size: str, files: Iterable[Path] = ()) -> Path:
    """Returns an ext4 image with these files."""
    folder = Path(tempfile.mkdtemp(dir=WORK))
    for file in files:
        shutil.copy(file, folder)
    image = folder.with_suffix(".img")
    command = ["mke2fs", "-q", "-t", "ext4", "-d", str(folder), str(image), size]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
    shutil.rmtree(folder)
    return image


def make_payload(*files: Path) -> Path:
    return make_disk("4G", [*(Path(__file__).parent / "guest").iterdir(), *files])


def wait_until(what: str, condition: Callable[[], bool], interval_seconds: float = 0.5) -> None:
    deadline = time.monotonic() + DEADLINE_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(interval_seconds)


class Machine:
    def __init__(
        self,
        payload: Path,
        disk: Path | None = None,
        systemd: bool = False,
        kernel_options: str = "",
        qemu_options: Iterable[str] = (),
    ) -> None:
        self.console = WORK / "console.log"
        kernel = "root=/dev/nvme0n1 rw rootwait devtmpfs.mount=1 console=ttyS0 quiet panic=-1"
        kernel += f" mitigations=off {kernel_options} init=/start"
        kernel += " -- systemd" if systemd else ""
        # Without setpriv, a guest would outlive tests that are killed.
        command = ["setpriv", "--pdeathsig=KILL", "qemu-system-x86_64", "-nodefaults"]
        command += ["-accel", "tcg", "-cpu", "max", "-m", "2048", "-nic", "none", "-no-reboot"]
        command += ["-display", "none", "-serial", f"file:{self.console}"]
        command += ["-kernel", str(GUEST / "vmlinuz"), "-append", kernel]
        command += ["-device", "nvme,serial=root,drive=root", "-device", "virtio-serial"]
        command += qemu_options

        drives = [f"if=none,id=root,snapshot=on,file={GUEST / 'root.img'}"]
        drives += [f"if=virtio,readonly=on,file={payload}"]
        if disk:
            drives += [f"if=virtio,throttling.iops-write={DISK_WRITES_PER_SECOND},file={disk}"]
        for drive in drives:
            # The host keeps running, so it need not sync what the guest has written.
            command += ["-drive", f"format=raw,cache=unsafe,{drive}"]

        pairs = [socket.socketpair() for _ in range(1 + CONNECTIONS_MAX)]
        for number, (ours, theirs) in enumerate(pairs, 1):
            ours.settimeout(DEADLINE_SECONDS)
            command += ["-chardev", f"socket,id=port{number},fd={theirs.fileno()}"]
            command += ["-device", f"virtserialport,chardev=port{number},nr={number}"]
        self.qemu = subprocess.Popen(command, pass_fds=[theirs.fileno() for _, theirs in pairs])
        for _, theirs in pairs:
            theirs.close()
        self.ports = [ours for ours, _ in pairs]
        self.ports_taken = 1

    def cut_power(self) -> None:
        """Kills QEMU. Connections can still read what the guest had sent."""
        self.qemu.kill()
        self.qemu.wait()

    def close(self) -> None:
        self.cut_power()
        for port in self.ports:
            port.close()

    def try_run(self, script: str) -> subprocess.CompletedProcess[str]:
        """Runs a script as root, in bash with `-euo pipefail`. The first waits for the boot."""
        answer, fields = bytearray(), 0
        try:
            self.ports[0].sendall(script.encode() + b"\0")
            while fields < 3:
                if not (chunk := self.ports[0].recv(1 << 20)):
                    raise ConnectionError("the guest has stopped")
                answer += chunk
                fields += chunk.count(0)
        except OSError as error:
            # A late answer would be taken for that of the next script.
            self.cut_power()
            console = self.console.read_text(errors="replace")[-4000:]
            raise AssertionError(f"no answer to: {script}\n{console}") from error
        status, stdout, stderr, _ = answer.decode(errors="replace").split("\0")
        return subprocess.CompletedProcess(script, int(status), stdout, stderr)

    def run(self, script: str) -> str:
        result = self.try_run(script)
        assert result.returncode == 0, f"{script}\n{result.stdout[-4000:]}{result.stderr[-4000:]}"
        return result.stdout.strip()

    def succeeds(self, script: str) -> bool:
        return self.try_run(script).returncode == 0

    def write(self, path: str, text: str) -> None:
        self.run(f"mkdir -p {Path(path).parent}; printf %s {shlex.quote(text)} >{path}")

    def connect(self, tcp_port: int) -> socket.socket:
        """Connects to a server on the guest's loopback."""
        self.ports_taken += 1
        port = f"/dev/vport*p{self.ports_taken}"
        self.run(f"socat -b 65536 {port} TCP:127.0.0.1:{tcp_port},nodelay &>/dev/console &")
        return self.ports[self.ports_taken - 1]
