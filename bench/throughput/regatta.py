"""Puts, ranges of 100 keys and transactions as clients of Armada and Regatta send them. The baseline is etcd, by the
same tool in the same rounds. All keys are in one table with one shard, as in Armada."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Sequence
from pathlib import Path

from flotta import Client

from bench.harness.generators import REGATTA_TABLE
from bench.harness.rounds import Bench, Cell, Plan
from bench.harness.stats import ratios
from bench.harness.systems import Flotta, Target, etcd, flotta
from bench.reporting.records import Result, Table
from bench.reporting.tables import by_cell, failures, process_table, quietness, rate_table

CLIENTS = ((1, 1), (50, 8), (200, 8))
CELLS = [
    Cell(operation, clients, connections, batch=2 if operation == "txn" else 1)
    for operation in ("put", "range", "txn")
    for clients, connections in CLIENTS
]


class AsArmada(Target):
    """A Flotta cluster, used by clients of Armada."""

    name = "regatta"

    def __init__(self, cluster: Flotta) -> None:
        super().__init__(cluster.pids)
        self._cluster = cluster

    @property
    def address(self) -> str:
        return self._cluster.address

    def answered(self, operation: str) -> int:
        return self._cluster.answered("scan" if operation == "range" else operation)

    def read(self, keys: list[bytes]) -> list[bytes | None]:
        with Client(self.address) as client:
            found = [client.table(REGATTA_TABLE).get(key) for key in keys]
        return [entry.value if entry is not None else None for entry in found]


def run(given: Namespace, folder: Path) -> Result:
    rounds, calls = (1, 64) if given.smoke else (given.rounds, given.calls)
    variables = {"FLOTTA_GATEWAY_REGATTA_LISTEN": "127.0.0.1:0"}
    with (
        flotta(folder / "regatta", shards=1, transport=given.transport, variables=variables) as cluster,
        etcd(folder / "regatta-etcd") as theirs,
    ):
        with Client(cluster.address) as client:
            client.create_table(REGATTA_TABLE)
        ours = AsArmada(cluster)
        ours.pause()
        theirs.pause()
        cells: dict[str, tuple[Target, Sequence[Cell]]] = {"regatta": (ours, CELLS), "etcd": (theirs, CELLS)}
        measures = Bench(folder, Plan(rounds, given.seconds, calls)).run(cells)
    found = by_cell(measures)
    pairs = {cell.name: (found[cell.name]["regatta"], found[cell.name]["etcd"]) for cell in CELLS}
    both = {name: [ratios(*pair, figure) for figure in ("rate", "cpu_us_total")] for name, pair in pairs.items()}
    rows = [[name, *(ratio.text() if ratio is not None else "–" for ratio in each)] for name, each in both.items()]
    tables = [
        rate_table("Armada requests", measures, quietness(measures)),
        Table("Flotta ÷ etcd", ["workload", "rate ratio", "CPU ratio"], rows),
        process_table("CPU of each process", measures, ("regatta", "etcd")),
    ]
    return Result("regatta", tables, {}, measures, failures(measures))
