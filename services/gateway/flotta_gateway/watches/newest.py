"""Finds the revisions that the shards of a table have reached. Watches that open together share one answer."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Final

from flotta_cluster.errors import ServiceError, Unavailable
from flotta_proto.flotta.storage_pb2 import ScanPart
from flotta_runtime.logging import get_logger

from flotta_gateway.core.scans import Residue, missing_residues
from flotta_gateway.dispatch.node_call import RequestFailed, answers_to
from flotta_gateway.snapshots import ReadsShards
from flotta_gateway.watches.shard_requests import NewestCall, WatchedTable

WAIT_MS: Final = 10_000
_CHANGING: Final = "the shards of this table are being split or merged, and were not ready in time"

Revisions = dict[Residue, int]


class NewestRevisions:
    """`spawn` runs a task of the gateway."""

    def __init__(self, gateway: ReadsShards, spawn: Callable[[Coroutine[Any, Any, None]], object]) -> None:
        self._gateway = gateway
        self._spawn = spawn
        self._running: set[WatchedTable] = set()
        self._next: dict[WatchedTable, asyncio.Future[Revisions | str]] = {}

    async def of(self, table: WatchedTable) -> Revisions:
        """The newest revision of each shard, which covers all writes that were acknowledged before this call. Raises
        Unavailable."""
        answer = self._next.get(table)
        if answer is None:
            answer = self._next[table] = asyncio.get_running_loop().create_future()
            if table not in self._running:
                self._running.add(table)
                self._spawn(self._serve(table))
        found = await asyncio.shield(answer)
        if isinstance(found, str):
            raise Unavailable(found)
        return found

    async def _serve(self, table: WatchedTable) -> None:
        """Ask until nobody waits. A question that has begun is too old for those who come later."""
        try:
            while (answer := self._next.pop(table, None)) is not None:
                found: Revisions | str
                try:
                    found = await self._read(table)
                except (ServiceError, RequestFailed) as error:
                    found = str(error)
                except Exception as error:  # without an answer, those who wait would do so for ever
                    get_logger("gateway.watches").error("no revisions were found", table=table.name, exc_info=error)
                    found = "this gateway failed to find out how far the table is: its log says why"
                answer.set_result(found)
        finally:
            self._running.discard(table)

    async def _read(self, table: WatchedTable) -> Revisions:
        scanner = self._gateway.scanner
        deadline_ms, pauses = self._gateway.clock.monotonic_ms() + WAIT_MS, 0
        while True:
            routes = table.routes_in(scanner.maps.current)
            if routes is None:
                raise Unavailable(f"table {table.name!r} is being dropped")
            found: Revisions = {}
            asked: set[Residue] = set()
            wanted: list[Residue] | None = [(index, routes.num_shards) for index in range(routes.num_shards)]
            while wanted and asked.isdisjoint(wanted):
                make = [partial(NewestCall, table, residue, deadline_ms) for residue in wanted]
                for answer in await answers_to(self._gateway.dispatcher, make):
                    part = ScanPart.FromString(answer)
                    found[part.shard_index, part.shard_count] = part.revision
                asked.update(wanted)
                wanted = missing_residues(found)
            if wanted == []:
                return found
            await scanner.pause(pauses, deadline_ms, _CHANGING)
            pauses += 1
