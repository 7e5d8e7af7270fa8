"""The systems of the comparison. Each consists of programs of `programs.py`, or is used by one."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path

from bench.harness.programs import Programs, running
from bench.harness.systems import Etcd, etcd
from scripts.free_ports import free_base_port

PROGRAMS = "bench.embedded.programs"
NODES = ("node-1", "node-2", "node-3")


class EtcdWithClient(Programs):
    """etcd's members, and a Python program with a connection to their leader."""

    def __init__(self, folder: Path, members: Etcd) -> None:
        super().__init__("etcd", folder, PROGRAMS, "etcd-client", {"program": {}})
        self._members = members

    def start(self) -> None:
        super().start()
        self.pids |= self._members.pids

    def resume(self) -> None:
        super().resume()
        self._members.find_leader()
        self.programs["program"].ask("connect", address=self._members.address)

    def answered(self, operation: str) -> int:
        return self._members.answered(operation)


def three_nodes(folder: Path) -> Programs:
    """Flotta's embedded database in three programs."""
    base = free_base_port()
    peers = {node: f"127.0.0.1:{base + number}" for number, node in enumerate(NODES)}
    return Programs(
        "flotta",
        folder,
        PROGRAMS,
        "embedded",
        {node: {"folder": str(folder / node), "node": node, "peers": peers} for node in NODES},
    )


def one_node(folder: Path) -> Programs:
    """Flotta's embedded database in one program."""
    return Programs("flotta, one node", folder, PROGRAMS, "embedded", {"node-1": {"folder": str(folder / "node-1")}})


def pysyncobj(folder: Path) -> Programs:
    base = free_base_port()
    addresses = {node: f"127.0.0.1:{base + number}" for number, node in enumerate(NODES)}
    arguments = {
        node: {
            "folder": str(folder / node),
            "address": address,
            "others": [other for other in addresses.values() if other != address],
        }
        for node, address in addresses.items()
    }
    return Programs("pysyncobj", folder, PROGRAMS, "pysyncobj", arguments)


def sqlite(folder: Path) -> Programs:
    return Programs("sqlite", folder, PROGRAMS, "sqlite", {"program": {"folder": str(folder / "program")}})


@contextlib.contextmanager
def etcd_with_client(folder: Path) -> Iterator[Programs]:
    """Paused, as in `running`."""
    with etcd(folder) as members, running(EtcdWithClient(folder, members)) as target:
        yield target
