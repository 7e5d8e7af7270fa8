"""The base classes of the cases, one for each kind of server.

A group has a class for each system. Each method `time_NAME` of Flotta's class is a case, and is compared with the
method of that name in the peers' classes. A case prepares its data, does its work in one `with self.timed(…)`, and
checks the result. It must work alone, and repeatedly.

The peers' packages are imported on first use, since neither another checkout nor the unit tests have them.
"""

from __future__ import annotations

import reprlib
import subprocess
import sys
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import cached_property
from pathlib import Path
from typing import Any, ClassVar

from flotta import Client, Table

from bench.features.costs import Cost, client_cpu_s, settled_cpu_s
from bench.features.inputs import Inputs, Order
from bench.features.servers import Kind, Server
from bench.harness.launchers import isolated_environment
from bench.postgres.cluster import program_path

PREFIX = "time_"
TIMEOUT_S = 300
USUAL_ROWS = 20_000
ORDER_TYPES = {
    "id": "text",
    "customer": "text",
    "state": "text",
    "placed": "timestamptz",
    "cents": "int",
    "weight": "float8",
    "gift": "bool",
    "note": "text",
}
ORDER_COLUMNS = ", ".join(f"{name} {kind}" for name, kind in ORDER_TYPES.items()) + ", PRIMARY KEY (id)"
PAIR_COLUMNS = "key text PRIMARY KEY, value bytea"


class WrongResultError(Exception):
    """A case has not done its work."""


def expect(actual: object, expected: object) -> None:
    if actual != expected:
        raise WrongResultError(f"expected {reprlib.repr(expected)}, but got {reprlib.repr(actual)}")


def length(items: Iterable[object]) -> int:
    return sum(1 for _ in items)


class Cases:
    """The cases of a system. Those of this class need no server."""

    kind: ClassVar[Kind] = Kind.NONE

    def __init__(self, inputs: Inputs, server: Server, folder: Path, settle_s_max: float) -> None:
        self.inputs = inputs
        self.server = server
        self.folder = folder
        self.resources = ExitStack()  # closed after the group's last case
        self._settle_s_max = settle_s_max
        self._costs: list[Cost] = []

    @classmethod
    def names(cls) -> list[str]:
        """In the order of their definition."""
        methods = dict.fromkeys(name for base in reversed(cls.__mro__) for name in vars(base))
        return [name.removeprefix(PREFIX).replace("_", "-") for name in methods if name.startswith(PREFIX)]

    def measure(self, name: str) -> Cost:
        self._costs.clear()
        getattr(self, PREFIX + name.replace("-", "_"))()
        (cost,) = self._costs
        return cost

    @contextmanager
    def timed(self, count: int, unit: str) -> Iterator[None]:
        """Measure a block. `count` is the amount of work, against which growth is judged."""
        self.apply_writes()
        server_s = settled_cpu_s(self.server.pids, self._settle_s_max)
        client_s = client_cpu_s()
        began_s = time.perf_counter()
        yield
        wall_s = time.perf_counter() - began_s
        client_s = client_cpu_s() - client_s
        self.apply_writes()
        server_s = settled_cpu_s(self.server.pids, self._settle_s_max) - server_s
        # A server's exited children are counted in ticks, which can round a short case's time below zero.
        self._costs.append(Cost(count, unit, client_s, max(0.0, server_s), wall_s))

    def apply_writes(self) -> None:
        """Make the server do the work that it postpones until the next read."""

    @cached_property
    def orders(self) -> list[Order]:
        return self.inputs.orders(self.inputs.size(USUAL_ROWS))

    @cached_property
    def pairs(self) -> list[tuple[str, bytes]]:
        return [(order.id, order.encode()) for order in self.orders]

    def environment(self) -> dict[str, str]:
        return isolated_environment()

    def command(self, *words: str) -> str:
        """Run a command in the folder, and return its output."""
        options: dict[str, Any] = {"cwd": self.folder, "env": self.environment(), "stdin": subprocess.DEVNULL}
        done = subprocess.run(words, capture_output=True, text=True, timeout=TIMEOUT_S, check=False, **options)
        if done.returncode != 0:
            raise WrongResultError(f"{words[0]} exited with {done.returncode}: {(done.stdout + done.stderr)[-1000:]}")
        return str(done.stdout)

    def python(self, *words: str) -> str:
        return self.command(sys.executable, *words)


class FlottaCases(Cases):
    kind = Kind.FLOTTA
    _newest_table: Table[Any] | None = None

    @cached_property
    def client(self) -> Client:
        return self.resources.enter_context(Client(self.url(), token="", timeout_ms=TIMEOUT_S * 1000))

    def url(self, table: str = "") -> str:
        return f"flotta://{self.server.address}/{table}".rstrip("/")

    def environment(self) -> dict[str, str]:
        return super().environment() | {"FLOTTA_DATA": self.server.data}

    def flotta(self, *words: str) -> str:
        return self.command(str(Path(sys.executable).with_name("flotta")), *words)

    def new_table(self, name: str, values: Any = bytes, **options: Any) -> Table[Any]:
        self.client.drop_table(name, missing_ok=True)
        self.client.create_table(name, **{"shards": self.inputs.shards, **options})
        self._newest_table = self.client.table(name)
        return self.client.table(name, values)

    def filled_table(self, name: str, values: Any = bytes, **options: Any) -> Table[Any]:
        """A new table with all orders."""
        table = self.new_table(name, **options)
        for batch in self.inputs.batches(self.pairs):
            table.put_many(dict(batch), atomic=False)
        return self.client.table(name, values)

    def apply_writes(self) -> None:
        if self._newest_table is not None:
            self._newest_table.count(everything=True, limit=1)


class PostgresCases(Cases):
    kind = Kind.POSTGRES

    @cached_property
    def sql(self) -> Any:
        import psycopg

        return self.resources.enter_context(psycopg.connect(self.server.address, autocommit=True))

    def tool(self, name: str, *words: str) -> str:
        return self.command(program_path(name), f"--dbname={self.server.address}", *words)

    def psql(self, statement: str) -> str:
        return self.tool("psql", "--no-psqlrc", "--command", statement)

    def scalar(self, query: str, *arguments: object) -> Any:
        return self.sql.execute(query, arguments, binary=True).fetchone()[0]

    def new_table(self, name: str, columns: str) -> None:
        self.sql.execute(f"DROP TABLE IF EXISTS {name}")
        self.sql.execute(f"CREATE TABLE {name} ({columns})")

    def fill(self, name: str, columns: str, rows: Iterable[Sequence[object]]) -> None:
        self.new_table(name, columns)
        with self.sql.cursor().copy(f"COPY {name} FROM STDIN") as copy:
            for row in rows:
                copy.write_row(row)
        self.sql.execute(f"VACUUM ANALYZE {name}")

    def fill_with_orders(self, name: str) -> str:
        self.fill(name, ORDER_COLUMNS, ([*vars(order).values()] for order in self.orders))
        return name

    def count(self, table: str) -> int:
        return int(self.scalar(f"SELECT count(*) FROM {table}"))


class RedisCases(Cases):
    kind = Kind.REDIS

    @cached_property
    def redis(self) -> Any:
        import redis

        client: Any = redis.Redis.from_url(self.server.address)
        self.resources.callback(client.close)
        client.ping()
        return client


class EtcdCases(Cases):
    kind = Kind.ETCD

    @cached_property
    def protos(self) -> tuple[Any, Any]:
        """The modules of the messages and of the stubs."""
        import grpc

        messages, services = grpc.protos_and_services("bench/protos/etcd_rows.proto")
        return messages, services
