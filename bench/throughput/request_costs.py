"""The requests of real clients versus plain ones: the rate, and the CPU time of the gateway and the storage nodes.

All requests are small writes. All keys are in one shard, because a namespace of Primatomic's clients has one.
"""

from __future__ import annotations

import contextlib
from argparse import Namespace
from collections.abc import Sequence
from pathlib import Path
from statistics import median

import grpc
from flotta import Client
from flotta_proto.primatomic import kv_pb2
from flotta_proto.primatomic.kv_pb2_grpc import KeyValueServiceStub

from bench.harness.generators import NAMESPACE, REGATTA_TABLE
from bench.harness.rounds import Bench, Cell, Plan
from bench.harness.stats import Measure, Spread, ratios
from bench.harness.systems import Flotta, Target, flotta
from bench.reporting.records import Result, Table
from bench.reporting.tables import by_cell, failures, quietness

CLIENTS, CONNECTIONS = 50, 8
CALLS_PER_S, SMOKE_CALLS = 2_000, 64
CPU_MOST = 1.5
PLAIN = "flotta"
TIMEOUT_S = 30
# Client and request; then the system, the operation, and the shape of `bench/harness/shapes.py` that measure it.
Request = tuple[str, str, str, str, str]
WRITES: list[Request] = [
    ("any client", "plain put", PLAIN, "put", ""),
    ("KvDB", "put with id, tenant and principal", PLAIN, "put", "KvDB"),
    ("KvDB", "k6 put with require_idempotency", PLAIN, "put", "KvDB k6"),
    ("SDK", "put", PLAIN, "put", "SDK"),
    ("SDK", "put with ttl_ms", PLAIN, "put", "SDK ttl"),
    ("SDK", "put with if_absent", PLAIN, "put", "SDK if_absent"),
    ("SDK", "put with if_version", PLAIN, "put", "SDK if_version"),
    ("SDK", "delete", PLAIN, "delete", "SDK"),
    ("Armada", "Put", "armada", "put", ""),
    ("Primatomic", "PutKey", "primatomic", "put", ""),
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
        return self._cluster.answered(operation)

    def read(self, keys: list[bytes]) -> list[bytes | None]:
        with Client(self.address) as client:
            found = [client.table(REGATTA_TABLE).get(key) for key in keys]
        return [entry.value if entry is not None else None for entry in found]


class AsPrimatomic(Target):
    """A namespace of a Flotta cluster, used by clients of Primatomic."""

    name = "primatomic"

    def __init__(self, cluster: Flotta) -> None:
        super().__init__(cluster.pids)
        self._cluster = cluster
        with grpc.insecure_channel(self.address) as channel:
            order = kv_pb2.CreateNamespaceRequest(namespace=NAMESPACE)
            KeyValueServiceStub(channel).CreateNamespace(order, timeout=TIMEOUT_S)

    @property
    def address(self) -> str:
        return self._cluster.address

    def answered(self, operation: str) -> int:
        return self._cluster.answered(operation)

    def read(self, keys: list[bytes]) -> list[bytes | None]:
        with grpc.insecure_channel(self.address) as channel:
            get = KeyValueServiceStub(channel).GetKey
            wanted = [kv_pb2.GetKeyRequest(namespace=NAMESPACE, key=key.decode()) for key in keys]
            return [get(one, timeout=TIMEOUT_S).value for one in wanted]


def run(given: Namespace, folder: Path) -> Result:
    rounds, calls = (1, SMOKE_CALLS) if given.smoke else (given.rounds, given.calls or int(CALLS_PER_S * given.seconds))
    options = {"shards": 1, "coordinators": given.coordinators}
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(
            flotta(folder / "open", **options, variables={"FLOTTA_GATEWAY_REGATTA_LISTEN": "127.0.0.1:0"})
        )
        with Client(cluster.address) as client:
            client.create_table(REGATTA_TABLE)
        targets: dict[str, Target] = {
            PLAIN: cluster,
            "armada": AsArmada(cluster),
            "primatomic": AsPrimatomic(cluster),
        }
        cluster.pause()
        cells = {
            name: (target, [cell_of(*one[3:]) for one in WRITES if one[2] == name]) for name, target in targets.items()
        }
        measures = Bench(folder, Plan(rounds, given.seconds, calls)).run(cells)
    return Result("requests", [cost_table(WRITES, measures)], {}, measures, failures(measures))


def cell_of(operation: str, shape: str) -> Cell:
    return Cell(operation, CLIENTS, CONNECTIONS, shape=shape)


def cost_table(requests: Sequence[Request], measures: Sequence[Measure]) -> Table:
    """A row for each request, compared with the plain put of the same round."""
    cells, rows = by_cell(measures), []
    for client, label, system, operation, shape in requests:
        plain = cells[cell_of("put", "").name][PLAIN]
        found = cells[cell_of(operation, shape).name][system]
        rate, cpu = ratios(found, plain, "rate"), ratios(found, plain, "serving_cpu_us")
        rows.append(
            [
                client,
                label,
                f"{median(one.rate for one in found):.0f}",
                _text(rate),
                f"{median(one.serving_cpu_us for one in found):.0f}",
                _text(cpu),
                "" if found is plain else _verdict(cpu),
            ]
        )
    header = [
        "client",
        "request",
        "requests/s",
        "rate ÷ plain",
        "CPU µs",
        "CPU ÷ plain",
        f"CPU ÷ plain at most {CPU_MOST:g}",
    ]
    title = f"Request types, {CLIENTS} at once by ghz; CPU of gateway and storage nodes"
    return Table(title, header, rows, quietness(measures))


def _text(ratio: Spread | None) -> str:
    return "–" if ratio is None else ratio.text()


def _verdict(cpu: Spread | None) -> str:
    if cpu is None:
        return "not measured"
    return "met" if cpu.middle <= CPU_MOST else "NOT MET"
