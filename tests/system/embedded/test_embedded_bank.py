"""A bank on an embedded database with three processes that are killed, paused and cut off: no transfer is lost, done
twice or seen half done.

Each fault happens once. BANK_SECONDS=300 repeats them under a full load.
"""

from __future__ import annotations

import json
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from random import Random

import pytest

from scripts.free_ports import free_base_port
from tests.harness.cluster.faults import sh
from tests.harness.cluster.process_cluster import in_group
from tests.harness.transactions.bank_ledger import SECONDS, Book, Transfer, check
from tests.harness.waiting import wait_until

pytestmark = pytest.mark.system
NODES = "abc"
FIRST_GROUP = 47_000  # Unix group ids, which identify each node's packets
NODE_PROGRAM = Path(__file__).parents[2] / "harness/embedded/embedded_bank.py"


class Bank:
    """The processes."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        base = free_base_port(len(NODES))
        self.addresses = [f"127.0.0.1:{base + place}" for place in range(len(NODES))]
        self.running: dict[str, subprocess.Popen[bytes]] = {}

    def start(self, name: str) -> None:
        group = FIRST_GROUP + NODES.index(name)
        command = [*in_group(group), sys.executable, NODE_PROGRAM, name, self.folder, *self.addresses]
        with (self.folder / f"{name}.errors").open("a") as errors:
            self.running[name] = subprocess.Popen(command, stderr=errors)

    def kill(self, name: str) -> None:
        process = self.running.pop(name)
        process.kill()
        process.wait()

    def errors(self) -> str:
        return "\n".join((self.folder / f"{name}.errors").read_text()[-2000:] for name in NODES)


def rule_against(name: str) -> list[str]:
    return ["OUTPUT", "-o", "lo", "-m", "owner", "--gid-owner", str(FIRST_GROUP + NODES.index(name)), "-j", "DROP"]


@pytest.fixture(autouse=True)
def no_rules() -> None:
    """A run that was killed may have left one, which would cut a node off for ever."""
    for name in NODES:
        while not subprocess.run(["iptables", "-w", "10", "-D", *rule_against(name)], capture_output=True).returncode:
            pass


@contextmanager
def cut_off(name: str) -> Iterator[None]:
    """Nothing that the node sends arrives, answers included."""
    rule = rule_against(name)
    sh("iptables", "-w", "10", "-I", *rule)
    try:
        yield
    finally:
        sh("iptables", "-w", "10", "-D", *rule)


def disturb(bank: Bank, until_s: float) -> Counter[str]:
    random, faults = Random(5), Counter[str]()
    while time.monotonic() < until_s or len(faults) < 3:
        time.sleep(random.uniform(0.5, 2) if SECONDS else 0.5)
        name = random.choice(NODES)
        fault = ("kill", "pause", "cut off")[faults.total() % 3]
        faults[fault] += 1
        if fault == "kill":
            bank.kill(name)
            time.sleep(random.uniform(0, 1))
            bank.start(name)
        elif fault == "pause":
            bank.running[name].send_signal(signal.SIGSTOP)
            time.sleep(random.uniform(0.5, 3))
            bank.running[name].send_signal(signal.SIGCONT)
        else:
            with cut_off(name):
                time.sleep(random.uniform(0.5, 3))
    return faults


def wait_for_all_nodes(bank: Bank, holds: Callable[[str], bool], what: str) -> None:
    def holds_for_all() -> bool:
        if all(map(holds, NODES)):
            return True
        assert all(process.poll() is None for process in bank.running.values()), bank.errors()
        return False

    try:
        wait_until(holds_for_all, what, 180, max_pause_s=0.1)
    except AssertionError as error:
        error.add_note(str(bank.errors()))
        raise


def each_node_transfers(bank: Bank) -> None:
    """Wait until every node has journalled further acknowledged transfers."""

    def acknowledged(name: str) -> int:
        journal = bank.folder / f"{name}.log"
        return journal.read_bytes().count(b'"ended_s"') if journal.exists() else 0

    before = {name: acknowledged(name) for name in NODES}
    wait_for_all_nodes(bank, lambda name: acknowledged(name) >= before[name] + 10, "every node transfers money")


def book_of(bank: Bank) -> Book:
    """By their journals: the last line of each transfer counts."""
    records: dict[str, dict[str, object]] = {}
    for name in NODES:
        for line in (bank.folder / f"{name}.log").read_bytes().splitlines():
            row = json.loads(line)
            records[row["name"]] = row
    refused = {name for name, row in records.items() if "refused" in row}
    known = [row | {"before": tuple(row.get("before", (0, 0)))} for row in records.values() if "refused" not in row]  # type: ignore[arg-type]
    return Book([Transfer(**row) for row in known], refused)  # type: ignore[arg-type]


@pytest.mark.timeout(SECONDS + 240)
def test_transfers_are_atomic_and_applied_exactly_once(tmp_path: Path) -> None:
    bank = Bank(tmp_path)
    try:
        for name in NODES:
            bank.start(name)
        each_node_transfers(bank)
        faults = disturb(bank, time.monotonic() + SECONDS)
        each_node_transfers(bank)
        (tmp_path / "close").touch()
        wait_for_all_nodes(bank, lambda name: (tmp_path / f"{name}.end").exists(), "every node has read all rows")
        ends = [json.loads((tmp_path / f"{name}.end").read_text()) for name in NODES]
        (tmp_path / "end").touch()
        assert [process.wait(60) for process in bank.running.values()] == [0] * len(NODES), bank.errors()
    finally:
        for name in list(bank.running):
            bank.kill(name)
    rows = max(ends, key=len)
    done = {int(key.rpartition(":")[2]): name for key, name in rows.items() if key.startswith("transfer:")}
    book = book_of(bank)
    check(book, done, {key: int(value) for key, value in rows.items() if key.startswith("account:")})
    unknown = sum(not transfer.number for transfer in book.transfers)
    print(f"{len(done)} transfers, {unknown} of unknown outcome, {len(book.refused)} refused; faults: {dict(faults)}")
