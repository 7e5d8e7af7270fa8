"""`flotta server` is upgraded with a hold, goes back, is upgraded again, and finishes, all under load.

    .venv/bin/python tests/releases/mixed_hold.py /path/to/a/checkout/of/the/other/release [--machines 3 [--grow]]

After each step, every acknowledged write must be there. The other release also restores what this one has archived
during the hold, and refuses a machine whose upgrade is finished. If both have the same level, the machines go back and
forth without a hold.
"""

from __future__ import annotations

import argparse
import hashlib
import json
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest import mock

from flotta import Client
from flotta.errors import FlottaError

from tests.harness.cluster.other_release import can_hold_upgrade, python_of
from tests.harness.waiting import wait_until
from tests.integration.server.loopback_machine import TIMEOUT_S, LoopbackMachine

THIS = Path(sys.executable)
HOLD = "--hold-upgrade"
TRACEPARENT = f"00-{'1' * 32}-{'2' * 16}-01"
WRITES_A_STEP = 30


class Machine(LoopbackMachine):
    """Runs the server and the command line of the release whose `python` it has."""

    python = THIS

    def start(self, *flags: str | Path) -> None:
        with self.log.open("wb") as log:
            words = [self.python, "-m", "flotta", "server", *flags]
            self.process = subprocess.Popen(words, env=self._environ, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def run(self, *words: str | Path) -> subprocess.CompletedProcess[str]:
        command = [self.python, "-m", "flotta", *words]
        return subprocess.run(
            command, env=self._environ, capture_output=True, text=True, timeout=TIMEOUT_S, check=False
        )

    def stop(self) -> None:
        self.process.terminate()
        assert self.process.wait(TIMEOUT_S) == 0, self.log.read_text()

    def start_with(self, python: Path, *flags: str) -> None:
        self.python = python
        self.start(*flags)
        self.wait_until_running()

    def is_held(self) -> bool:
        status = json.loads(self.run("status", "--json").stdout)
        return "upgrade-held" in {finding["kind"] for finding in status["findings"]}

    def archived_until_ms(self) -> int:
        """0 while the admin service cannot tell."""
        return json.loads(self.run("archive", "--json").stdout or "{}").get("until_ms") or 0

    def digests(self) -> dict[Path, bytes]:
        paths = (path for path in self.data.rglob("*") if path.is_file())
        return {path: hashlib.sha256(path.read_bytes()).digest() for path in paths}


class Load:
    """Puts, transactions across shards, and jobs that are sent under a lock. A failed call may or may not count."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self.acknowledged: dict[str, list[int]] = {"put": [], "pair": [], "job": []}
        self.stopping = threading.Event()

    def run(self, kind: str) -> None:
        write: Callable[[int], object] = getattr(self, f"_write_{kind}")
        for number in count():
            if self.stopping.wait(0.02):
                return
            try:
                write(number)
            except FlottaError:
                continue
            self.acknowledged[kind].append(number)

    def _write_put(self, number: int) -> None:
        self._client.table("rows").put(f"put-{number}", str(number))

    def _write_pair(self, number: int) -> None:
        def write(txn: Any) -> None:
            txn.put(f"left-{number}", str(number))
            txn.put(f"right-{number}", str(number))

        self._client.table("rows").transact(write)

    def _write_job(self, number: int) -> None:
        with self._client.lock(f"lock-{number}"):
            self._client.queue("jobs", int).put(number)

    def rows(self) -> dict[bytes, bytes]:
        """Those that were acknowledged so far."""
        prefixes = {"put": "put", "left": "pair", "right": "pair"}
        pairs = ((prefix, number) for prefix, kind in prefixes.items() for number in list(self.acknowledged[kind]))
        return {f"{prefix}-{number}".encode(): str(number).encode() for prefix, number in pairs}

    def check(self, step: str) -> None:
        before = {kind: len(numbers) for kind, numbers in self.acknowledged.items()}
        for kind, numbers in self.acknowledged.items():
            wanted = before[kind] + WRITES_A_STEP
            wait_until(lambda numbers=numbers, wanted=wanted: len(numbers) >= wanted, f"{kind}s succeed", TIMEOUT_S)
        rows = self.rows()
        check_rows(self._client, "rows", rows)
        print(f"{step}: {len(rows)} acknowledged rows, none lost", flush=True)


def check_rows(client: Client, table: str, rows: dict[bytes, bytes]) -> None:
    stored = {entry.key: entry.value for entry in client.table(table).scan()}
    assert not rows.items() - stored.items(), sorted(rows.items() - stored.items())[:10]


def wait_until_healthy(machine: Machine) -> None:
    wait_until(partial(machine.run, "status"), "the cluster is healthy", 180, accept=lambda run: run.returncode == 0)


def join(first: Machine, joining: Sequence[Machine], python: Path) -> None:
    for machine in joining:
        machine.start_with(python, "--join", str(first.join_file), *machine.flags)
    if joining:
        wait_until(lambda: "1 machine may fail" in first.run("status").stdout, "fault tolerance", 180)


def install(machines: Sequence[Machine], other: Path, archive: Path) -> Client:
    first = machines[0]
    archive.mkdir()
    first.start_with(other, "--init", *first.flags, "--shards", "1", "--archive", str(archive))
    join(first, machines[1:], other)
    hosts = ",".join(f"{machine.host}:{machine.port}" for machine in machines)
    token = (first.data / "operator-token").read_text().strip()
    client = Client(f"flottas://{token}@{hosts}?ca={first.data}/ca.pem&timeout_ms=10000")
    client.create_table("rows", shards=2)
    return client


def replace_release(machines: Sequence[Machine], python: Path) -> None:
    for machine in machines:
        machine.stop()
        machine.start_with(python)
        wait_until_healthy(machine)


def upgrade(machines: Sequence[Machine], load: Load) -> None:
    """The first machine follows the guide, the second gets the flag itself, and the third is started without it."""
    for number, machine in enumerate(machines):
        machine.stop()
        machine.python = THIS
        if number == 0:
            assert "The upgrade is held" in machine.output("server", HOLD, "--setup-only")
        machine.start_with(THIS, *([HOLD] if number == 1 else []))
        wait_until_healthy(machine)
        if machine is not machines[-1]:
            assert machine.run("upgrade", "finish").returncode != 0
    wait_until(machines[-1].is_held, "status shows the hold", TIMEOUT_S)
    load.check("held")


def work_while_held(machine: Machine, client: Client) -> None:
    client.create_table("created-while-held", shards=1)
    client.table("created-while-held").put("key", "value")
    client.create_table("dropped-while-held", shards=1)
    client.drop_table("dropped-while-held")
    for shards in ("4", "2"):
        machine.output("reshard", shards, "--table", "rows", "--wait")
    machine.output("backup", "while-held", "--wait")
    with mock.patch("flotta._sync.queues.queues.traced_send", return_value=SimpleNamespace(traceparent=TRACEPARENT)):
        client.queue("traced", str).put("sent while held")


def go_back(machines: Sequence[Machine], other: Path, load: Load, client: Client) -> None:
    """The last machine is killed, so the other release also replays the log that this one wrote."""
    archived = load.rows()
    archived_ms = time.time() * 1000
    for machine in machines:
        if machine is machines[-1]:
            machine.kill()
        else:
            machine.stop()
        machine.start_with(other)
        wait_until_healthy(machine)
    load.check("back")
    check_rows(client, "created-while-held", {b"key": b"value"})
    with client.queue("traced", str).consume() as consumer:
        (job,) = consumer.take(timeout_ms=60_000)
        assert (job.value, job.traceparent) == ("sent while held", TRACEPARENT)
        job.ack()
    last = machines[-1]
    wait_until(partial(last.run, "check"), "the replicas match", TIMEOUT_S, accept=lambda run: run.returncode == 0)
    wait_until(last.archived_until_ms, "the archive catches up", TIMEOUT_S, accept=lambda ms: ms > archived_ms)
    last.output("restore", "archive", "--table", "rows", "--as", "from-archive", "--wait")
    check_rows(client, "from-archive", archived)
    machines[0].output("restore", "while-held", "--table", "created-while-held", "--as", "from-backup", "--wait")
    check_rows(client, "from-backup", {b"key": b"value"})


def go_forward(machines: Sequence[Machine], load: Load) -> None:
    """Without the flag: the hold is still stored."""
    replace_release(machines, THIS)
    wait_until(machines[0].is_held, "status shows the hold", TIMEOUT_S)
    load.check("held again")


def finish(machines: Sequence[Machine], other: Path, load: Load) -> None:
    """Of three machines, one is down meanwhile."""
    first = machines[0]
    for away in machines[2:]:
        away.stop()
    run = wait_until(
        partial(first.run, "upgrade", "finish", "--json"), "finish", TIMEOUT_S, accept=lambda run: run.returncode == 0
    )
    finished = json.loads(run.stdout)
    assert finished["level"] > finished["previous_level"], finished
    assert len(finished["unconfirmed"]) == 2 * len(machines[2:]), finished
    for away in machines[2:]:
        away.start_with(THIS)
        wait_until_healthy(away)
    last = machines[-1]
    last.stop()
    before = last.digests()
    last.python = other
    refusal = last.output("server", code=1)
    print(f"the other release says: {refusal.strip()}")
    assert "install the" in refusal and last.digests() == before
    last.start_with(THIS, HOLD)
    wait_until_healthy(last)
    assert "no upgrade to hold" in last.log.read_text() and not last.is_held()
    load.check("finished")


def main(other: Path, folder: Path, machine_count: int, *, grows: bool) -> None:
    machines = [Machine(folder, number) for number in range(1, machine_count + 1)]
    founders = machines[:1] if grows else machines
    with ExitStack() as cleanup:
        for machine in machines:
            cleanup.callback(machine.kill)
        client = cleanup.enter_context(install(founders, other, folder / "mount"))
        load = Load(client)
        pool = cleanup.enter_context(ThreadPoolExecutor())
        cleanup.callback(load.stopping.set)
        writers = [pool.submit(load.run, kind) for kind in load.acknowledged]
        load.check("before")
        can_hold = can_hold_upgrade(other)
        if can_hold:
            upgrade(founders, load)
        else:
            replace_release(founders, THIS)
        join(machines[0], machines[len(founders) :], THIS)
        work_while_held(machines[0], client)
        go_back(machines, other, load, client)
        if can_hold:
            go_forward(machines, load)
            finish(machines, other, load)
        load.stopping.set()
        for writer in writers:
            writer.result()
        jobs = {job.value for job in client.queue("jobs", int).peek(limit=100_000)}
        assert not set(load.acknowledged["job"]) - jobs
    print(f"ok: {sum(map(len, load.acknowledged.values()))} acknowledged writes, none lost; machines: {machine_count}")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("other", type=Path, help="a built checkout of the other release")
    parser.add_argument("--machines", type=int, choices=(1, 3), default=1)
    parser.add_argument("--grow", action="store_true", help="all machines but the first join during the hold")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as temporary:
        main(python_of(arguments.other.resolve()), Path(temporary), arguments.machines, grows=arguments.grow)
