"""Builds pages of rows in key order, from the next rows of each shard.

All shards are asked at once, through the dispatcher. A range within one tag needs only that tag's shard. Each answer
names the keys that its shard had. While shards split or merge, the answers may overlap or leave a gap: then missing
shards are asked, or the page is made again.

The router makes the first attempt at most pages of `Kv/Scan`, with one request for each node. Both drive the same
native page (`core/scans.py`).

Invariants: memory for the rows of a page is reserved before its shards are asked, except those that a split adds
meanwhile, and is released with the page, or while it waits for a shard (`permits.py`); no page takes longer than its
deadline; a page that failed returns no rows.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from copy import copy
from dataclasses import dataclass, replace
from functools import partial
from typing import Final, Protocol

from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.hashing import DEFAULT_TABLE, has_tags, key_hash, table_of
from flotta_cluster.indexes.totals import Totals
from flotta_cluster.permissions import ALL_TABLES
from flotta_cluster.requests.request_limits import POSITION_BYTES_MAX, VALUE_BYTES_MAX
from flotta_native import FastPathRouter
from flotta_proto.flotta.indexes_pb2 import QueryRequest
from flotta_proto.flotta.storage_pb2 import Operation, ScanPart, ScanRange

from flotta_gateway.core.scans import SHARE_BYTES_MIN, Missing, PagePlan, Residue, ScanPage, missing_residues
from flotta_gateway.core.totals import FIRST_ROWS, StateChanged, TotalsPlan, add_part, is_same_state
from flotta_gateway.dispatch.admission import AdmissionQueue, Flow
from flotta_gateway.dispatch.call import Caller
from flotta_gateway.dispatch.node_call import Submit, answers_to
from flotta_gateway.dispatch.shard_calls import ShardCall
from flotta_gateway.routing import SHARDS_CHANGING, Routing
from flotta_gateway.scans.permits import Permit, StalledShards
from flotta_gateway.settings import SCAN_BYTES_DEFAULT

COUNTED_SHARDS_MAX: Final = 16
"""By all row counts of one flow. More would queue at the nodes, be cut short there, and have to count again."""
ROW_COUNTS_MIN: Final = 2  # may run in one flow, however many shards each has
PAGE_COST_MIN: Final = 1 << 20  # a count needs no memory, but must not flood the nodes either
SHARD_COST_MIN: Final = 128 << 10
SKIP_ROWS: Final = 1 << 14  # about the most positions that are merged for one page
SKIP_BYTES: Final = 1 << 20

Parts = dict[Residue, ScanPart]


class _ShardsChanged(Exception):
    """Some answers are from before a split or merge of shards, and others from after it."""


class _LargeRow(Exception):
    """The page needs memory for a value of any size, and has to wait for it."""


class ScanSource(Protocol):
    """The shards of which pages are made: those of a table now, or those of a snapshot."""

    async def residues(self, deadline_ms: float) -> list[Residue]:
        """The keys that each shard has."""
        ...

    async def ask(
        self, residues: Sequence[Residue], requests: Sequence[Operation], deadline_ms: float, submit: Submit
    ) -> list[ScanPart]:
        """The answers of all shards. Raises `RequestFailed` if one is missing."""
        ...


@dataclass(frozen=True, slots=True)
class _LiveShards:
    """The present shards of a table, as the source of a scan's pages."""

    routing: Routing
    table: str

    async def residues(self, deadline_ms: float) -> list[Residue]:
        count = await self.routing.shards(self.table, deadline_ms)
        return [(index, count) for index in range(count)]

    def tag_hashes(self, plan: PagePlan) -> set[int] | None:
        """The hashes of all keys that the plan can find, if it fixes their tags."""
        table = self.routing.maps.current.table(self.table)
        if not plan.tags or table is None or not has_tags(table.table_id):
            return None
        return set(map(key_hash, plan.tags))

    async def ask(
        self, residues: Sequence[Residue], requests: Sequence[Operation], deadline_ms: float, submit: Submit
    ) -> list[ScanPart]:
        make = [
            partial(ShardCall, self.table, index, request, deadline_ms)
            for (index, _), request in zip(residues, requests, strict=True)
        ]
        return [ScanPart.FromString(part) for part in await answers_to(self.routing.dispatcher, make, submit)]


class Scanner:
    """Builds the pages of scans, on the event loop. `bytes_max` is their memory; the router has its own."""

    def __init__(self, routing: Routing, router: FastPathRouter, bytes_max: int = SCAN_BYTES_DEFAULT // 2) -> None:
        self.queue = AdmissionQueue(routing.clock, bytes_max)
        self.stalled = StalledShards(router)
        self._routing = routing
        self._router = router

    @property
    def bytes_open(self) -> int:
        """The memory that is reserved for pages."""
        return self._router.page_bytes() + self.queue.rule.used()

    def remember_range(self, query: QueryRequest) -> None:
        """Let the router take further queries with these conditions, although their clients send no range."""
        self._router.remember_range(query.SerializeToString())

    def permit(self, deadline_ms: float) -> Permit:
        return Permit(self.queue, self.stalled, self._routing, deadline_ms)

    @asynccontextmanager
    async def page(
        self,
        plan: PagePlan,
        template: Operation,
        caller: Caller,
        deadline_ms: float,
        table: str = DEFAULT_TABLE,
        source: ScanSource | None = None,
        *,
        counts_keys: bool = True,
        client: str = "",
        continues: bool = False,
        is_counted: bool = False,
    ) -> AsyncIterator[ScanPage]:
        """One page, whose memory is reserved until the context ends. `template` is the request to each shard, without
        its kind and range. `source` replaces the shards that the table has now. Without `counts_keys`, the caller
        charges the rows to the credential. Each `client` gets a fair share. `continues`: it is not the first page of
        its scan. `is_counted`: the router has counted its first request against the credential's limits. Raises a
        ServiceError, or RequestFailed."""
        self._routing.admit(caller)
        if plan.is_empty:
            yield ScanPage()
            return
        pauses = 0
        permit = self.permit(deadline_ms)
        permit.counted_submits = int(is_counted)
        source = source or _LiveShards(self._routing, table)
        work = _PageWork(self, plan, permit, source, template, deadline_ms, table, client, continues)
        try:
            while (scan_page := await permit.run(work.page)) is None:
                permit.release()
                await self._routing.pause(pauses, deadline_ms, SHARDS_CHANGING, ErrorInfo(ErrorReason.RESHARDING))
                pauses += 1
            if counts_keys:
                read = next((table_of(part.shard_id) for part in scan_page.parts), ALL_TABLES)
                self._routing.dispatcher.permissions.count_scanned(
                    read, scan_page.count, self._routing.clock.monotonic_ms()
                )
            yield replace(scan_page, has_waited=True) if permit.stops else scan_page
        finally:
            permit.release()


@dataclass(slots=True)
class _PageWork:
    """The work of building one page of a scan from the answers of shards."""

    scanner: Scanner
    plan: PagePlan
    permit: Permit
    source: ScanSource
    template: Operation
    deadline_ms: float
    table: str
    client: str
    continues: bool
    _row_bytes: int = 0  # reserved for one large row
    _tag_hashes: set[int] | None = None  # set if each key of the range has one of these hashes

    async def page(self) -> ScanPage | None:
        """The page; None if shards were split or merged meanwhile."""
        request = self.plan.request
        try:
            every = await self._residues()
            if isinstance(self.plan, TotalsPlan):
                return await self.totals(every, self.plan)
            if request.skip:
                return await self.skip(every)
            return await (self.count(every) if request.count_only else self.rows(every))
        except _ShardsChanged:
            return None
        except _LargeRow:
            self._row_bytes = VALUE_BYTES_MAX
        return await self.page()

    async def rows(self, every: list[Residue]) -> ScanPage:
        piece = self.plan.piece(len(every))
        await self._reserve(every, piece)
        parts = await self._complete(every, piece)
        page = self.plan.merge(parts.values())
        return await self._with_next_row(parts, page.rest) if page.missing is Missing.NEXT_ROW else page

    async def count(self, every: list[Residue]) -> ScanPage:
        """Count the rows up to one key. A shard stops when it has read too many keys. The page ends at the first key,
        in the order of the scan, at which a shard has stopped. Shards that got further count again up to that key,
        mostly from the blocks that they have just remembered."""
        plan = self.plan
        if plan.request.count_limit:  # any rows can reach it, so each shard first counts only its share
            piece = plan.piece(len(every))
            await self._reserve(every, piece)
            page = plan.merge((await self._complete(every, piece)).values())
            if page.missing is Missing.NOTHING:
                return page
        piece = plan.piece(1)
        await self._reserve(every, piece, max(ROW_COUNTS_MIN, COUNTED_SHARDS_MAX // len(every)))
        parts = await self._complete(every, piece)
        while (page := plan.merge(parts.values())).missing is Missing.RECOUNT:
            further = [residue for residue, part in parts.items() if part.rest != page.rest]
            if piece.reverse:
                piece.start = page.rest
            else:
                piece.end = page.rest
            for residue, part in zip(further, await self._ask(further, piece), strict=True):
                _check_same(residue, part)
                part.rest = part.rest or page.rest
                parts[residue] = part
        return page

    async def totals(self, every: list[Residue], plan: TotalsPlan) -> ScanPage:
        """Count all entries, each shard in one state, or raise StateChanged.

        If the plan needs one instant, each live shard answers again after all have answered once. So there was an
        instant at which all had these states."""
        first, *later = plan.pieces(len(every))
        await self._reserve(every, first, max(ROW_COUNTS_MIN, COUNTED_SHARDS_MAX // len(every)))
        is_live = isinstance(self.source, _LiveShards)
        needs_proof = is_live and plan.needs_one_instant
        opening = copy(first)
        if needs_proof:
            opening.rows_max = min(opening.rows_max, FIRST_ROWS)
        if is_live:
            states = await self._complete(every, opening)
        else:
            states = dict(zip(every, await self._ask(every, opening), strict=True))
        if needs_proof and (len(states) > 1 or any(part.rest for part in states.values())):
            await self._ask_again(states, dict.fromkeys(states, plan.revision_probe()))
        totals = Totals(plan.fields)
        count = await self._add_to_end(totals, states, first, states)
        for piece in later:
            parts = await self._ask_again(states, dict.fromkeys(states, piece))
            count += await self._add_to_end(totals, states, piece, parts)
        return ScanPage(states.values(), count=count, totals=totals)

    async def _add_to_end(self, totals: Totals, states: Parts, piece: ScanRange, parts: Parts) -> int:
        """Add these first answers for a piece, and then all their rests. Returns the number of entries."""
        count = 0
        while parts:
            rests = {}
            for residue, part in parts.items():
                add_part(totals, part)
                count += part.count
                if part.rest:
                    rests[residue] = copy(piece)
                    rests[residue].start = part.rest
                await asyncio.sleep(0)  # each part may have thousands of groups
            parts = await self._ask_again(states, rests) if rests else {}
        return count

    async def _ask_again(self, states: Parts, scans: Mapping[Residue, ScanRange]) -> Parts:
        """Raises StateChanged unless the answers are of the same states as those in `states`."""
        parts = dict(zip(scans, await self._ask_each(scans), strict=True))
        if not all(is_same_state(states[residue], part) for residue, part in parts.items()):
            raise StateChanged(states.keys())
        return parts

    async def skip(self, every: list[Residue]) -> ScanPage:
        """A single shard counts the rows to skip. Several send their positions, since only a merge finds the first."""
        positions = _positions_of(self.plan.piece(len(every)), len(every))
        await self._reserve(every, positions)
        if len(every) == 1:
            parts = await self._complete(every, self.plan.piece(1))
            if len(parts) == 1:  # otherwise it has just split
                return self.plan.merge(parts.values())
        return self.plan.merge((await self._complete(every, positions)).values())

    async def _with_next_row(self, parts: Parts, frontier: bytes) -> ScanPage:
        """Get the row at the frontier alone: until it is known, no row can be shown. Its shard starts over, so that all
        its rows are of one state."""
        residue = next(residue for residue, part in parts.items() if part.rest == frontier)
        self._reserve_row()
        one_row = self.plan.piece(1)
        one_row.rows_max = 1
        one_row.bytes_max = 0  # of any size
        (part,) = await self._ask([residue], one_row)
        _check_same(residue, part)
        has_passed = part.rest <= frontier if one_row.reverse else part.rest >= frontier
        if part.keys or not part.rest or has_passed:
            parts = {**parts, residue: part}  # otherwise the first answer has passed more expired rows
        return self.plan.merge(parts.values())

    async def _residues(self) -> list[Residue]:
        """The shards to ask first. All shards of a snapshot are asked, because it ends if one of them is not used."""
        every = await self.source.residues(self.deadline_ms)
        self._tag_hashes = self.source.tag_hashes(self.plan) if isinstance(self.source, _LiveShards) else None
        return self._in_range(every)

    def _in_range(self, residues: list[Residue]) -> list[Residue]:
        if self._tag_hashes is None:
            return residues
        counts = {count for _, count in residues}
        wanted = {(hashed % count, count) for hashed in self._tag_hashes for count in counts}
        return [residue for residue in residues if residue in wanted]

    async def _complete(self, residues: list[Residue], piece: ScanRange) -> Parts:
        """Answers that have each key once. A shard that has split names the keys that it still has, and its children
        are asked for the others."""
        parts: Parts = {}
        while residues:
            for part in await self._ask(residues, piece):
                if self._tag_hashes is not None and not has_tags(table_of(part.shard_id)):
                    raise _ShardsChanged  # a table without tags has taken the name
                parts[part.shard_index, part.shard_count] = part
            missing = missing_residues(parts)
            if missing is None or not set(missing).isdisjoint(residues):
                raise _ShardsChanged
            residues = self._in_range(missing)
        return parts

    async def _ask(self, residues: Sequence[Residue], scan: ScanRange) -> list[ScanPart]:
        return await self._ask_each(dict.fromkeys(residues, scan))

    async def _ask_each(self, scans: Mapping[Residue, ScanRange]) -> list[ScanPart]:
        requests = []
        for scan in scans.values():
            request = Operation(kind=self.plan.kind, scan=scan)
            request.MergeFrom(self.template)
            requests.append(request)
        return await self.source.ask(list(scans), requests, self.deadline_ms, self.permit.submit)

    async def _reserve(self, residues: Sequence[Residue], piece: ScanRange, running_max: int | None = None) -> None:
        """Wait for a permit to ask these shards, with memory for their answers. It replaces what the page holds."""
        size = len(residues) * (piece.bytes_max + sum(map(len, piece.heads))) + self._row_bytes
        cost_min = min(max(PAGE_COST_MIN, len(residues) * SHARD_COST_MIN), self.scanner.queue.capacity // 4)
        flow = Flow(self.client, self.table, running_max)
        await self.permit.acquire(flow, max(size, cost_min), continues=self.continues)

    def _reserve_row(self) -> None:
        """Waiting with the memory that the page has could deadlock, so it starts over if there is no more."""
        if not self._row_bytes and not self.permit.try_extend(VALUE_BYTES_MAX):
            raise _LargeRow


def _positions_of(count: ScanRange, shards: int) -> ScanRange:
    """Changes the count of one of `shards` into a request for the positions of those rows."""
    count.count_only = False
    count.keys_only = True
    count.positions_only = True
    count.remembered_rows_max = 0
    count.rows_max = min(count.rows_max, SKIP_ROWS // shards + 1)
    count.bytes_max = min(count.rows_max * POSITION_BYTES_MAX, max(SKIP_BYTES // shards, SHARE_BYTES_MIN))
    return count


def _check_same(residue: Residue, part: ScanPart) -> None:
    """Raise unless a shard that is asked a second time still has the same keys."""
    if (part.shard_index, part.shard_count) != residue:
        raise _ShardsChanged
