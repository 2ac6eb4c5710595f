"""Power cuts under load, on one broker with many partitions and shards.

A cut kills QEMU, which loses the guest's page cache. The guest writes nothing back by itself, so
all that the broker has not synced is lost. What had reached the virtual disk stays, whole and in
order: there is no volatile cache of a drive, and no torn sector. And a sync on ext4 also commits
the changes to other directories, which can hide a missing sync of one. The simulators have those
faults.
"""

import itertools
import json
import os
import random
import socket
import sys
import time
import unittest
from collections import defaultdict
from concurrent.futures import FIRST_EXCEPTION, ThreadPoolExecutor, wait
from datetime import datetime

from machine import CONNECTIONS_MAX, PROGRAM, Machine, make_disk, make_payload, wait_until
from producer import produce

CUTS = int(os.environ.get("POWER_CUTS", 6))
PARTITIONS = int(os.environ.get("POWER_PARTITIONS", 64))
SHARDS = int(os.environ.get("POWER_SHARDS", 8))
# The seconds of load before each cut, in turn. A journal file is given up after 10 s, so the cuts
# come when one was reused, soon after a replay, and around a checkpoint.
LOAD_SECONDS = [(22, 26), (0.5, 3), (8, 12)]
WINDOW_MS = 10_000
FIRST_EVENT_MS = 1_767_225_600_000

JOBS = """\
topic: totals
from: { topic: orders }
group_by: [shop]
aggregate: { orders: count(*), revenue: sum(amount) }
---
topic: windows
from: { topic: orders }
time: { field: at, unit: ms, max_out_of_orderness: 5s }
allowed_lateness: auto
group_by: [shop]
window: { tumbling: 10s }
aggregate: { orders: count(*), revenue: sum(amount) }
"""

# Values by partition and offset.
Log = dict[tuple[int, int], str]
# The count and the sum, by shop and start of the window. A total has no window.
Rows = dict[tuple[str, int | None], tuple[int, int]]


class RecordsLost(AssertionError):
    pass


class Power(unittest.TestCase):
    def setUp(self) -> None:
        self.payload, self.disk = make_payload(PROGRAM), make_disk("4G")
        self.ids = itertools.count()
        self.event_ms = FIRST_EVENT_MS
        self.sent: set[str] = set()
        # The records that were acknowledged or read.
        self.promised: Log = {}

    def test_cuts_lose_no_acknowledged_record_and_jobs_stay_exact(self) -> None:
        self.assertGreater(CUTS, 0, "POWER_CUTS")
        self.boot()
        self.declare()
        for cut, seconds in zip(range(1, CUTS + 1), itertools.cycle(LOAD_SECONDS), strict=False):
            begun, before = time.monotonic(), len(self.promised)
            self.cut_under_load(random.uniform(*seconds))
            acknowledged = len(self.promised) - before
            self.boot()
            self.check_records()
            self.check_jobs()
            report = f"cut {cut}: kept {acknowledged} records, in {time.monotonic() - begun:.0f} s"
            print(f"\n{report}", end=" ", file=sys.stderr)

    def test_a_planted_missing_sync_is_found(self) -> None:
        # This library makes fsync and fdatasync do nothing.
        self.boot("LD_PRELOAD=libeatmydata.so")
        self.declare()
        # The topic must survive, so that the check of its records is what fails.
        self.machine.run("sync")
        self.cut_under_load(1)
        self.boot()
        with self.assertRaises(RecordsLost) as found:
            self.check_records()
        print(f"\nas planted, {found.exception}", end=" ", file=sys.stderr)

    def boot(self, variables: str = "") -> None:
        self.machine = Machine(self.payload, self.disk)
        self.addCleanup(self.machine.close)
        self.machine.run(f"""
            echo 0 >/proc/sys/vm/dirty_writeback_centisecs
            mount -o commit=3600 /dev/vdb /mnt
            ln -s /payload/{PROGRAM.name} /usr/bin/streamgauge
            {variables} streamgauge serve --data-dir /mnt/data --set streamgauge.shards={SHARDS} \\
              --set http.listeners=127.0.0.1:9644 &>/run/broker.log &
            echo $! >/run/broker.pid
        """)
        wait_until("the broker is ready", self.is_ready)
        self.connections = [self.machine.connect(9092) for _ in range(CONNECTIONS_MAX)]

    def is_ready(self) -> bool:
        self.machine.run('kill -0 "$(</run/broker.pid)" || { cat /run/broker.log; false; }')
        return self.machine.succeeds("curl --fail --silent 127.0.0.1:9644/readyz")

    def declare(self) -> None:
        self.machine.write("/run/jobs.yaml", JOBS)
        self.machine.run(f"""
            streamgauge topic create orders --partitions {PARTITIONS} -c segment.bytes=1048576
            streamgauge apply -f /run/jobs.yaml
        """)
        self.write_to_every_partition()

    def cut_under_load(self, seconds: float) -> None:
        before = len(self.promised)
        with ThreadPoolExecutor(CONNECTIONS_MAX) as pool:
            producers = [pool.submit(self.keep_writing, it) for it in self.connections]
            try:
                wait_until(
                    "a write is answered",
                    lambda: len(self.promised) > before or any(it.done() for it in producers),
                )
                stopped = wait(producers, seconds, FIRST_EXCEPTION).done
                log = self.machine.run("tail /run/broker.log") if stopped else ""
            finally:
                self.machine.cut_power()
        self.assertFalse(stopped, f"{[it.exception() for it in stopped]} before the cut\n{log}")
        for producer in producers:
            self.assertRaises(ConnectionError, producer.result)

    def keep_writing(self, connection: socket.socket) -> None:
        while True:
            partitions = random.sample(range(PARTITIONS), random.randint(1, min(8, PARTITIONS)))
            batches = {it: [self.order() for _ in range(random.randint(1, 3))] for it in partitions}
            # Large appends bypass the journal, and make this partition roll its segments.
            if random.random() < 0.05:
                batches[0] = [self.order(padding=40_000)]
            self.write(connection, batches)

    def write_to_every_partition(self) -> None:
        self.write(self.connections[0], {it: [self.order()] for it in range(PARTITIONS)})

    def write(self, connection: socket.socket, batches: dict[int, list[str]]) -> None:
        for partition, base in produce(connection, "orders", batches).items():
            for offset, value in enumerate(batches[partition], base):
                earlier = self.promised.setdefault((partition, offset), value)
                self.assertEqual(earlier, value, f"offset {offset} of {partition} is given twice")

    def order(self, padding: int = 0) -> str:
        self.event_ms += 10
        order = {"id": next(self.ids), "at": self.event_ms, "padding": "x" * padding}
        order |= {"shop": f"shop-{random.randrange(10)}", "amount": random.randrange(1000)}
        value = json.dumps(order)
        self.sent.add(value)
        return value

    def read(self, topic: str) -> Log:
        options = "-e -q -X check.crcs=true -X fetch.wait.max.ms=10 -f '%p %o %s\\n'"
        # kcat waits for ever for a partition that is offline.
        kcat = f"timeout 300 kcat -b 127.0.0.1:9092 -C -t {topic} {options}"
        lines = self.machine.run(f"{kcat} || {{ tail /run/broker.log; false; }}").splitlines()
        fields = (line.split(" ", 2) for line in lines)
        return {(int(partition), int(offset)): value for partition, offset, value in fields}

    def check_records(self) -> None:
        # The broker notices some losses itself, and takes those partitions offline.
        if errors := self.machine.try_run("grep -m 5 ' ERROR ' /run/broker.log").stdout:
            self.fail(f"the broker did not recover cleanly:\n{errors}")
        log = self.read("orders")
        if lost := sorted(place for place, it in self.promised.items() if log.get(place) != it):
            raise RecordsLost(
                f"{len(lost)} of {len(self.promised)} records are lost, "
                f"such as these partitions and offsets: {lost[:3]}"
            )
        values = set(log.values())
        self.assertEqual(len(values), len(log), "a record is in the log twice")
        self.assertFalse(values - self.sent, "these records were never sent")
        # A record whose acknowledgement was cut off must stay, now that it was read.
        self.promised = log

    def check_jobs(self) -> None:
        # Later records in every partition close all windows so far.
        closed_before = self.event_ms - self.event_ms % WINDOW_MS + WINDOW_MS
        self.event_ms = closed_before + WINDOW_MS
        self.write_to_every_partition()

        totals: Rows = defaultdict(lambda: (0, 0))
        windows: Rows = defaultdict(lambda: (0, 0))
        for order in map(json.loads, self.promised.values()):
            for rows, start in (totals, None), (windows, order["at"] - order["at"] % WINDOW_MS):
                count, revenue = rows[order["shop"], start]
                rows[order["shop"], start] = count + 1, revenue + order["amount"]
        closed = {key: it for key, it in windows.items() if key[1] and key[1] < closed_before}
        self.wait_for_rows("totals", dict(totals), due=dict(totals))
        self.wait_for_rows("windows", dict(windows), due=closed)

    def wait_for_rows(self, job: str, expected: Rows, due: Rows) -> None:
        behind = due

        def has_caught_up() -> bool:
            nonlocal behind
            rows = self.read_rows(job)
            for key, (count, _) in rows.items():
                self.assertLessEqual(count, expected.get(key, (0, 0))[0], f"{job} at {key}")
            behind = {key: it for key, it in due.items() if rows.get(key) != it}
            return not behind

        try:
            wait_until(f"{job} equals a recomputation", has_caught_up)
        except AssertionError as error:
            error.add_note(f"{len(behind)} rows are missing, such as {[*behind.items()][:3]}")
            error.add_note(self.machine.try_run(f"streamgauge job describe {job}").stdout)
            raise

    def read_rows(self, job: str) -> Rows:
        """Returns the last result of each key. Each must count more than the one before it."""
        rows: Rows = {}
        for _, value in sorted(self.read(job).items()):
            row = json.loads(value)
            start = row.get("window_start")
            key = row["shop"], start and int(datetime.fromisoformat(start).timestamp()) * 1000
            self.assertGreater(row["orders"], rows.get(key, (0, 0))[0], f"{job} repeats {value}")
            rows[key] = row["orders"], row["revenue"]
        return rows
