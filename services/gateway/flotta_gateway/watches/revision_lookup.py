"""Finds the revisions that the shards of a table have reached. Concurrent watches share a lookup (single-flight)."""

from __future__ import annotations

import asyncio
from copy import deepcopy
from functools import partial
from typing import Final

from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import ServiceError, Unavailable
from flotta_proto.flotta.storage_pb2 import SCAN, Operation, ScanPart
from flotta_proto.kvdb.gateway_pb2 import STRONG
from flotta_runtime.logging import get_logger
from flotta_runtime.single_flight import SingleFlight, Spawn

from flotta_gateway.core.scans import Residue, missing_residues
from flotta_gateway.dispatch.node_call import RequestFailed, answers_to
from flotta_gateway.dispatch.shard_calls import NO_ROWS, PinnedTable, WatchCall
from flotta_gateway.routing import SHARDS_CHANGING, Routing

WAIT_MS: Final = 10_000
ISOLATED_WAIT_MS: Final = 250  # a replica without a leader would hold the probe, and keep clients from other gateways
_PROBE: Final = Operation(kind=SCAN, consistency=STRONG, scan=NO_ROWS)  # storage nodes of all releases know scans

Revisions = dict[Residue, int]


class RevisionLookup:
    """Looks up the current revision of each shard of a table. `spawn` runs a task of the gateway."""

    def __init__(self, routing: Routing, spawn: Spawn) -> None:
        self._routing = routing
        self._lookups: SingleFlight[PinnedTable, Revisions | str] = SingleFlight(spawn)

    async def of(self, table: PinnedTable) -> Revisions:
        """The newest revision of each shard, which covers all writes that were acknowledged before this call. Raises
        Unavailable."""
        result = await asyncio.shield(self._lookups.next(table, partial(self._read_or_reason, table)))
        if isinstance(result, str):
            raise Unavailable(result)
        return result

    async def _read_or_reason(self, table: PinnedTable) -> Revisions | str:
        """Failures are shared too, so that resuming watches do not flood a shard that has no leader."""
        try:
            return await self._read(table)
        except (ServiceError, RequestFailed) as error:
            return str(error)
        except Exception as error:  # logged once, for all who wait
            get_logger("gateway.watches").error("looking up revisions failed", table=table.name, exc_info=error)
            return "this gateway failed to look up the table's current revisions: see its log"

    async def _read(self, table: PinnedTable) -> Revisions:
        routing = self._routing
        is_isolated = routing.dispatcher.partition.is_isolated_from(table.table_id)
        deadline_ms = routing.clock.monotonic_ms() + (ISOLATED_WAIT_MS if is_isolated else WAIT_MS)
        pauses = 0
        while True:
            routes = table.routes_in(routing.maps.current)
            if routes is None:
                raise Unavailable(f"table {table.name!r} is being dropped", ErrorInfo(ErrorReason.TABLE_DROPPING))
            revisions: Revisions = {}
            asked: set[Residue] = set()
            wanted: list[Residue] | None = [(index, routes.num_shards) for index in range(routes.num_shards)]
            while wanted and asked.isdisjoint(wanted):
                make = [partial(WatchCall, table, index, deepcopy(_PROBE), deadline_ms) for index, _ in wanted]
                for _, reply in await answers_to(self._routing.dispatcher, make):
                    part = ScanPart.FromString(reply.value)
                    revisions[part.shard_index, part.shard_count] = part.revision
                asked.update(wanted)
                wanted = missing_residues(revisions)
            if wanted == []:
                return revisions
            await routing.pause(pauses, deadline_ms, SHARDS_CHANGING, ErrorInfo(ErrorReason.RESHARDING))
            pauses += 1
