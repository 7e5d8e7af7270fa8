"""The counted workloads."""

from __future__ import annotations

from typing import Literal, NamedTuple

LARGE = 256 << 10


class Case(NamedTuple):
    operation: Literal["get", "put", "scan", "transact", "page", "insert", "order-and-job", "job"]
    calls: int  # of each caller, spread over the counted time
    tasks: int = 0  # 0: the blocking client
    threads: int = 1
    shards: int = 1
    value_bytes: int = 256
    is_aged: bool = False  # on the rows of `aging.py`

    @property
    def callers(self) -> int:
        return self.tasks or self.threads

    @property
    def writes(self) -> bool:
        return self.operation not in ("get", "scan", "page")

    @property
    def is_shop(self) -> bool:
        """Whether it uses the tables of `shop.py`."""
        return self.operation in ("page", "insert", "order-and-job", "job")

    @property
    def cluster(self) -> str:
        if self.is_aged:
            return "aged"
        return "shop" if self.is_shop else f"{self.shards}-shards"


# Consecutive cases can share a cluster. Reads come first, so that they always find the same rows.
CASES = {
    "get": Case("get", 100),
    "get-tasks": Case("get", 10, tasks=50),
    "get-threads": Case("get", 25, threads=8),
    "scan-1": Case("scan", 25),
    "put": Case("put", 100),
    "put-tasks": Case("put", 20, tasks=50),
    "transaction": Case("transact", 50),
    "get-large": Case("get", 20, value_bytes=LARGE),
    "put-large": Case("put", 20, value_bytes=LARGE),
    "scan-8": Case("scan", 25, shards=8),
    "put-8": Case("put", 20, tasks=50, shards=8),
    "scan-64": Case("scan", 25, shards=64),
    "put-64": Case("put", 20, tasks=50, shards=64),
    "get-aged": Case("get", 100, is_aged=True),
    "scan-aged": Case("scan", 25, is_aged=True),
    "page": Case("page", 25, tasks=1),
    "page-tasks": Case("page", 4, tasks=32),
    "insert": Case("insert", 25, tasks=1),
    "insert-tasks": Case("insert", 10, tasks=32),
    "order-and-job": Case("order-and-job", 25, tasks=1),
    "order-and-job-tasks": Case("order-and-job", 5, tasks=32),
    "job": Case("job", 25, tasks=1),
    "job-tasks": Case("job", 5, tasks=32),
}
