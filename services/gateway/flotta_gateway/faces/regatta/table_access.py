"""The tables that Armada's clients see, and how their requests reach the storage nodes.

These clients see neither `default`, which KvDB's clients use, nor tables with a `/` in their names: those of
namespaces, and those that a restore or a mirror still fills. They see all others that they may read.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any, TypeVar

from flotta_cluster.errors import NotFound
from flotta_cluster.hashing import DEFAULT_TABLE, shard_name
from flotta_cluster.permissions import Right
from flotta_cluster.retry import Failure, pause_ms
from flotta_proto.flotta.storage_pb2 import Operation, Reply
from flotta_proto.kvdb.gateway_pb2 import STRONG
from flotta_proto.regatta.regatta_pb2 import ResponseHeader

from flotta_gateway.core.scans import PagePlan, ScanPage
from flotta_gateway.dispatch.call import UNNAMED_CALLER, Presented
from flotta_gateway.dispatch.node_call import NodeCall, answers_to
from flotta_gateway.face_context import FaceContext
from flotta_gateway.faces.regatta.armada_errors import NO_TABLE, Busy, armada_errors
from flotta_gateway.scans.scanner import ScanSource

T = TypeVar("T")


class TableAccess:
    """Finds the tables that Armada's clients see, and sends their requests to the shards.

    The services of this face share one.
    """

    def __init__(self, gateway: FaceContext) -> None:
        self.gateway = gateway

    def is_shown(self, name: str) -> bool:
        return name != DEFAULT_TABLE and "/" not in name

    def is_mirror(self, table: bytes | str) -> bool:
        """Whether this gateway sends the writes of a table to another cluster, as far as the client may know. If all
        tables are mirrored, unknown ones count as mirrors."""
        if not self.gateway.settings.mirror_source:
            return False
        name = table if isinstance(table, str) else table.decode("utf-8", "replace")
        known = self.gateway.routing.maps.current.table(name)
        if known is None:
            return self.gateway.settings.mirrors_all
        return known.is_mirror and self.gateway.permissions.may(Right.READ, known.table_id)

    async def table_of(self, request: Any, context: Any) -> tuple[str, float]:
        """The name of the table in a request, and the deadline. Raises NotFound for a table that no client of Armada
        sees, and otherwise as `Routing.shards` does. The client's permissions are checked later."""
        name = request.table.decode("utf-8", "replace")
        deadline_ms = self.gateway.deadline_ms(context)
        if not self.is_shown(name) or "\ufffd" in name:
            raise NotFound(NO_TABLE)
        with armada_errors():
            await self.gateway.routing.shards(name, deadline_ms)
        return name, deadline_ms

    async def failures(
        self, table: str, requests: Sequence[Operation], deadline_ms: float, by: Presented
    ) -> dict[int, Failure]:
        """Send many requests at once. Returns the failures by the places of their requests. `by` has the permissions
        that are checked."""

        def call(request: Operation, done: Callable[[Reply | Failure], None]) -> NodeCall:
            made = NodeCall(request, deadline_ms, done)
            made.presented = by
            return made

        dispatcher = self.gateway.dispatcher
        make = [partial(call, request) for request in requests]
        answers = await answers_to(dispatcher, make, partial(dispatcher.submit, table=table), failures=True)
        return {place: answer for place, answer in enumerate(answers) if isinstance(answer, Failure)}

    async def page(self, table: str, plan: PagePlan, deadline_ms: float, source: ScanSource | None = None) -> ScanPage:
        """Rows in the order of their keys. `source` replaces the shards that the table has now."""
        template = Operation(consistency=STRONG)
        with armada_errors():
            async with self.gateway.scanner.page(
                plan, template, UNNAMED_CALLER, deadline_ms, table, source
            ) as scan_page:
                return scan_page

    async def while_busy(
        self, step: Callable[[float], Awaitable[T]], step_ms: float = 0, until_ms: float | None = None
    ) -> T:
        """Run one step of a long request, which is given its deadline. The step is retried while it is refused
        with RATE_LIMITED. `step_ms` is the time for one step; 0: as long as a request without a deadline may take.
        `until_ms` is the deadline for all tries together; without one, no try begins later than `step_ms` after the
        first."""
        clock = self.gateway.clock
        pauses = 0
        step_ms = step_ms or self.gateway.settings.deadline_default_ms
        give_up_ms = until_ms if until_ms is not None else clock.monotonic_ms() + step_ms
        while True:
            try:
                return await step(until_ms if until_ms is not None else clock.monotonic_ms() + step_ms)
            except Busy:
                wait_ms = pause_ms(pauses, 0.5)
                if clock.monotonic_ms() + wait_ms >= give_up_ms:
                    raise
                await asyncio.sleep(wait_ms / 1000)
                pauses += 1

    def header(self, table: str, revision: int = 0) -> ResponseHeader:
        """The header of an answer about a table. `revision` is that of a write. Term and leader are those that the map
        has for the table's first shard."""
        current = self.gateway.routing.maps.current
        header = ResponseHeader()
        routes = current.table(table)
        if routes is not None:
            header.shard_id = int(routes.table_id[1:])
            shard = current.shards.get(shard_name(routes.table_id, 0))
            if shard is not None and revision:  # revisions of an earlier table with this name do not count
                header.revision = revision - shard.detail.revision_base
            leader = current.nodes.get(shard.leader) if shard is not None else None
            if shard is not None and leader is not None:
                header.raft_term = shard.detail.leader_term
                header.replica_id = header.raft_leader_id = leader.detail.node_num
        return header
