"""Makes a commit wait after an attempt has met a lock or a reservation. It holds no lock meanwhile.

The rival will probably change what the commit has read. Stale commits in a queue would each be granted their keys, only
to lose. So a commit with reads gives the rival the time of one attempt, and checks them. It queues
(`reservations.py`) only if they still hold. After a wait at its first shard it checks again, before it needs others.

Invariant: a lock alone is never reported as a conflict. The check serves progress only, since shards check each commit.
"""

from __future__ import annotations

import asyncio
import enum
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final

from flotta_cluster.errors import ServiceError
from flotta_proto.flotta.indexes_pb2 import QueryRange
from flotta_proto.flotta.kv_pb2 import ScanRequest
from flotta_proto.flotta.storage_pb2 import READ_TXN, Operation, Reply
from flotta_proto.flotta.txn_pb2 import CommitResponse, CrossShardRequest, Txn

from flotta_gateway.core.scans import PagePlan
from flotta_gateway.cross_shard.part_sender import PartSender
from flotta_gateway.cross_shard.parts import ShardPart
from flotta_gateway.cross_shard.range_writers import RangeTurn
from flotta_gateway.cross_shard.reservations import Reservations
from flotta_gateway.dispatch.node_call import RequestFailed
from flotta_gateway.routing import Routing
from flotta_gateway.scans.scanner import Scanner

BACKOFF_MS_MAX: Final = 250
CHECK_MS: Final = 100  # for a check of reads, beyond the time of the last attempt
RIVAL_MS_MAX: Final = 2_000  # for a commit of this gateway that writes into the same range
RECOUNTED_MAX: Final = 3  # queries of one request


class NextStep(enum.Enum):
    """How a commit continues after its wait."""

    ATTEMPT = enum.auto()
    CONFLICT = enum.auto()  # its reads are stale
    RESTART = enum.auto()  # it has lost its place in a queue, and its shards may have changed


class LockWaits:
    """The waits of one commit between its attempts."""

    def __init__(
        self,
        routing: Routing,
        scanner: Scanner,
        sender: PartSender,
        reservations: Reservations,
        turn: RangeTurn,
        jitter: Callable[[], float],
        request: CrossShardRequest,
        deadline_ms: float,
    ) -> None:
        self._clock = routing.clock
        self._maps = routing.maps
        self._scanner = scanner
        self._sender = sender
        self._reservations = reservations
        self._turn = turn
        self._jitter = jitter
        self._request = request
        self._deadline_ms = deadline_ms
        self._attempt_ms = 0  # how long the last attempt took
        self._must_queue = False
        self.locks_met = 0

    def note_lock(self, attempt_ms: int) -> None:
        """An attempt that took this long has met a lock or a reservation."""
        self.locks_met += 1
        self._attempt_ms = attempt_ms
        self._must_queue = True

    def note_turn(self) -> None:
        """The commit has waited for its rivals (`counter_writers.py`), so a lock that it has met is probably gone."""
        self._must_queue = False

    async def wait(self, parts: Sequence[ShardPart], retries: int) -> NextStep:
        """Wait until the next attempt is likely to pass."""
        if not self._must_queue:
            return NextStep.CONFLICT if await self._loses_to_rival(parts) else NextStep.ATTEMPT
        has_reads = any(part.txn.compares or part.queries for part in parts)
        if has_reads:
            await asyncio.sleep(min(self._attempt_ms, BACKOFF_MS_MAX, self._left_ms() / 4) / 1000)
            if await self._has_stale_reads(parts):
                return NextStep.CONFLICT
        reservations = self._reservations
        reservations.renew_ticket(self._jitter, self._attempt_ms)
        first, *later = reservations.rounds(parts)
        if not await reservations.queue([first], retries, is_last=not later):
            return NextStep.RESTART
        if has_reads and reservations.has_queued and await self._has_stale_reads(parts):
            reservations.release()
            return NextStep.CONFLICT
        return NextStep.ATTEMPT if await reservations.queue(later, retries) else NextStep.RESTART

    async def _loses_to_rival(self, parts: Sequence[ShardPart]) -> bool:
        """A commit in one shard takes no lock, and others wait for one with a reservation."""
        if len(parts) == 1 or self._reservations.ticket:
            return False
        return await self._turn.is_outdated_by_rival(self._maps.current, min(RIVAL_MS_MAX, self._left_ms() / 4))

    def _left_ms(self) -> float:
        return self._deadline_ms - self._clock.monotonic_ms()

    async def _has_stale_reads(self, parts: Sequence[ShardPart]) -> bool:
        """False also if that cannot be found out in time. The next attempt reports any lasting problem."""
        until_ms = self._clock.monotonic_ms() + min(CHECK_MS + self._attempt_ms, self._left_ms() / 2)
        return await self._has_failed_compare(parts, until_ms) or await self._has_other_count(until_ms)

    async def _has_failed_compare(self, parts: Sequence[ShardPart], until_ms: float) -> bool:
        readers = [replace(part, txn=Txn(compares=part.txn.compares)) for part in parts if part.txn.compares]
        answers = await self._sender.ask(READ_TXN, [(part, part.txn) for part in readers], until_ms)
        responses = (CommitResponse.FromString(answer.value) for answer in answers if isinstance(answer, Reply))
        return not all(response.succeeded for response in responses)

    async def _has_other_count(self, until_ms: float) -> bool:
        """Whether one of the first queries matches another number of rows now."""
        request = self._request
        caller = (request.ctx.tenant_id, request.ctx.principal)
        queries = [(table.name, query) for table in request.tables for query in table.queries]
        for table, query in queries[:RECOUNTED_MAX]:
            bounds = QueryRange(start=query.start, end=query.end, tags=[query.tag] if query.tag else [])
            try:
                plan = PagePlan(ScanRequest(count_only=True), 1, 1, bounds, query.index_id)
                async with self._scanner.page(plan, Operation(), caller, until_ms, table, counts_keys=False) as page:
                    if not page.rest and page.count != len(query.keys):
                        return True
            except (ServiceError, RequestFailed):
                return False
        return False
