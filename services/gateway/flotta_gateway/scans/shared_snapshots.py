"""Opens one snapshot of the same tables at a time, for all callers that wait with the same token. Each gets leases of
its own on the views. So a flood of snapshots costs one opening a round.

Invariants:
- A caller shares only an opening that began after its call, so that has every write that was acknowledged before.
- A round lasts only while a caller waits for it, and closes the leases of those that have left.
"""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Sequence
from contextvars import Context
from dataclasses import dataclass, field
from itertools import islice
from typing import Final, NamedTuple

from flotta_cluster.errors import RateLimited, Unavailable
from flotta_proto.flotta.txn_pb2 import Snapshot
from flotta_runtime.rpc.turn_service import park_call
from flotta_runtime.security.credentials import PRESENTED

from flotta_gateway.dispatch.admission import OVERLOADED
from flotta_gateway.dispatch.attempt_failures import OVERLOAD_RETRY_AFTER_MS
from flotta_gateway.routing import Routing
from flotta_gateway.scans.scanner import Scanner
from flotta_gateway.scans.snapshots import TableSnapshots, TableViews
from flotta_gateway.scans.view_calls import close_leases, owner_of, too_many_views

ROUND_CALLERS_MAX: Final = 256
# Nodes grant leases shard by shard. If a round's did not fit, the last shards would refuse every caller.
ROUND_LEASES_MAX: Final = 1_024
WAITING_MAX: Final = 16_384  # for the same tables
_LATE: Final = "the snapshot was not opened in time: a shard is unavailable or overloaded"


class _Subject(NamedTuple):
    """What callers must have in common to share a snapshot: the tables, and the presented token."""

    tables: tuple[str, ...]
    presented: str | None


@dataclass(slots=True, eq=False)
class _Caller:
    """A caller that waits for a shared snapshot."""

    owner: int  # of its leases
    deadline_ms: float
    result: asyncio.Future[list[Snapshot]]
    timer: asyncio.TimerHandle


@dataclass(slots=True)
class _Line:
    """The callers that wait for the same subject, in arrival order, and the task that serves them."""

    callers: dict[_Caller, None] = field(default_factory=dict)
    task: asyncio.Task[None] | None = None


class SharedSnapshots(TableSnapshots, ABC):
    """Opens snapshots of one kind in rounds, which their callers share."""

    def __init__(self, routing: Routing, scanner: Scanner) -> None:
        super().__init__(routing, scanner)
        self._lines: dict[_Subject, _Line] = {}

    @abstractmethod
    async def _open_round(self, tables: Sequence[str], owners: Sequence[int], deadline_ms: float) -> list[TableViews]:
        """Open the views of the tables, with a lease for each owner."""

    async def _wait_for_round(self) -> None:
        """Return when the next round may begin."""

    async def open_shared(self, tables: Sequence[str], deadline_ms: float, client: str) -> list[Snapshot]:
        """A snapshot of each table. Raises a ServiceError or RequestFailed. The caller counts the request against the
        limits of its credential."""
        subject = _Subject(tuple(tables), PRESENTED.get())
        line = self._lines.setdefault(subject, _Line())
        if len(line.callers) >= WAITING_MAX:
            raise RateLimited(OVERLOADED, retry_after_ms=OVERLOAD_RETRY_AFTER_MS)
        loop = asyncio.get_running_loop()
        result: asyncio.Future[list[Snapshot]] = loop.create_future()
        timer = loop.call_later((deadline_ms - self._clock.monotonic_ms()) / 1000, _fail, result, Unavailable(_LATE))
        caller = _Caller(owner_of(client), deadline_ms, result, timer)
        line.callers[caller] = None
        if line.task is None:
            line.task = asyncio.create_task(self._serve(subject, line), name="snapshots", context=Context())
        park_call()
        try:
            return await result
        except asyncio.CancelledError:
            if not result.cancelled() and result.exception() is None:  # in the turn of its answer
                self._discard(part for snapshot in result.result() for part in snapshot.parts)
            raise
        finally:
            timer.cancel()
            del line.callers[caller]
            if not line.callers:
                del self._lines[subject]
                if line.task is not None:
                    line.task.cancel()

    async def _serve(self, subject: _Subject, line: _Line) -> None:
        PRESENTED.set(subject.presented)
        try:
            while any(map(_is_waiting, line.callers)):
                await self._wait_for_round()
                if callers := list(islice(filter(_is_waiting, line.callers), self._round_size(subject.tables))):
                    await self._round(subject.tables, callers)
        finally:
            line.task = None

    def _round_size(self, tables: Sequence[str]) -> int:
        """The most callers of one round."""
        known = filter(None, map(self._routing.maps.current.table, tables))
        shard_count = max(1, sum(routes.num_shards for routes in known))
        return max(1, min(ROUND_CALLERS_MAX, ROUND_LEASES_MAX // shard_count))

    async def _round(self, tables: Sequence[str], callers: Sequence[_Caller]) -> None:
        last = max(callers, key=lambda caller: caller.deadline_ms)
        last.timer.cancel()  # from now on, a round ends by its deadline, with an error that names the cause
        try:
            opened = await self._open_round(tables, [caller.owner for caller in callers], last.deadline_ms)
        except Exception as error:  # the callers raise it
            for caller in callers:
                _fail(caller.result, error)
        else:
            self._deliver(opened, callers)

    def _deliver(self, opened: Sequence[TableViews], callers: Sequence[_Caller]) -> None:
        """Answer the callers for which every node has a lease or a refusal, and close the unused leases."""
        views = [view for table in opened for view in table.views]
        served = min((len(view.leases) for view in views), default=len(callers))
        delivered = set[int]()
        for place, caller in enumerate(callers[:served]):
            if not all(view.leases[place] for view in views):
                _fail(caller.result, too_many_views())
            elif _is_waiting(caller):
                caller.result.set_result([_snapshot_at(table, place) for table in opened])
                delivered.add(place)
        unused = [
            (view.part, [lease for place, lease in enumerate(view.leases) if place not in delivered]) for view in views
        ]
        close_leases(self._routing, unused)


def _is_waiting(caller: _Caller) -> bool:
    return not caller.result.done()


def _fail(result: asyncio.Future[list[Snapshot]], error: Exception) -> None:
    if not result.done():
        result.set_exception(error)


def _snapshot_at(table: TableViews, place: int) -> Snapshot:
    """The snapshot of the caller at this place in the round."""
    snapshot = table.snapshot()
    for part, view in zip(snapshot.parts, table.views, strict=True):
        part.view = view.leases[place]
    return snapshot
