"""The client through which a mirror's shard reads its source shard."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final, Protocol

from flotta_cluster.errors import KvCode
from flotta_proto.flotta.mirror_pb2 import Progress, RequestIds, TermLog
from flotta_proto.flotta.storage_pb2 import (
    CHANGES,
    EXPORT_IDS,
    SCAN,
    TERMS,
    ChangesWanted,
    Operation,
    Reply,
    ScanPart,
    ScanRange,
    ShardChanges,
)
from flotta_proto.flotta.watch_pb2 import Row
from flotta_proto.kvdb.gateway_pb2 import STRONG, KeyValue, Status
from flotta_runtime.clock import Clock

from flotta_gateway.core.mirror_failures import (
    MirrorFailure,
    SourceChanging,
    SourceDoubtful,
    SourceHistoryGone,
    SourceRefused,
)
from flotta_gateway.core.scans import Residue
from flotta_gateway.mirrors.replication.source_checks import (
    TOO_OLD,
    is_before_0_10,
    newest_change,
    why_doubtful,
    why_other_history,
)
from flotta_gateway.mirrors.replication.steps import CopiedPage

PAGE_ROWS: Final = 2_048
PAGE_BYTES: Final = 1 << 20
ROWS_AT_ONCE: Final = 128  # that are taken apart in one step of the event loop
CHANGES_BYTES: Final = 1 << 20
ANSWER_MS: Final = 10_000  # for requests whose answers are short
TRANSFER_MS: Final = 55_000  # for answers with rows, which may have 16 MiB; gateways end a request after 60 s
SETTLE_MS: Final = 2_000  # the source answers by then, also without changes, while its revisions still grow

Ask = Callable[[int, Operation, float], Awaitable[Reply]]
"""Sends a request to the shard with an index, and has a deadline. Raises SourceLost."""


class FollowedShard(Protocol):
    """The interface of one shard of any kind of source. `SourceShard` describes the methods."""

    @property
    def num_shards(self) -> int: ...

    @property
    def swaps_logs(self) -> bool: ...

    async def revision(self, *, may_have_split: bool = False) -> int: ...

    async def changes(
        self, after: int, *, wait_ms: int = TRANSFER_MS, at_once: bool = False, bytes_max: int = CHANGES_BYTES
    ) -> ShardChanges: ...

    async def page(self, start: bytes, after: int) -> CopiedPage: ...

    async def terms(self) -> TermLog: ...

    async def has_row(self, row: Row) -> bool: ...

    async def request_ids(self, cursor: bytes) -> RequestIds: ...

    def rest(self) -> None: ...


class SourceShard:
    """The client through which a mirror reads one shard of a Flotta source.

    Each method raises SourceLost, SourceRefused, or SourceChanging if the shard has other keys than the mirror's.
    """

    swaps_logs = False  # whether the source may get another log without any request failing

    def __init__(self, ask: Ask, residue: Residue, clock: Clock) -> None:
        self._ask = ask
        self._residue = residue
        self._clock = clock

    @property
    def num_shards(self) -> int:
        """That the source has, as far as the mirror knows. No answer comes from a shard of another number."""
        return self._residue[1]

    async def revision(self, *, may_have_split: bool = False) -> int:
        """The shard's revision, which covers all writes that were acknowledged before. `may_have_split`: it need not
        cover those of keys that the shard has given to its children."""
        answer = await self._changes(ChangesWanted(), ANSWER_MS)
        self._check((answer.shard_index, answer.shard_count), may_have_split=may_have_split)
        return answer.upto

    async def changes(
        self, after: int, *, wait_ms: int = TRANSFER_MS, at_once: bool = False, bytes_max: int = CHANGES_BYTES
    ) -> ShardChanges:
        """The next changes after a revision, once there are any. After nearly `wait_ms`, or with `at_once`, the answer
        may be that nothing has changed. They end at the shard's next split, which the answer then names. Raises
        SourceHistoryGone if the source cannot return them any more."""
        index, count = self._residue
        wanted = ChangesWanted(after=after, shard_index=index, shard_count=count, bytes_max=bytes_max, at_once=at_once)
        wanted.follows_splits = True
        answer = await self._changes(wanted, wait_ms)
        if not (answer.compacted and answer.shard_count < count):  # as for a revision from before a split
            self._check((answer.shard_index, answer.shard_count))
        if answer.compacted:
            raise SourceHistoryGone(answer.compacted)
        return answer

    async def page(self, start: bytes, after: int) -> CopiedPage:
        """The next rows from a key on. A row that is larger than a page comes alone. `after`: the revision of the rows
        before `start`, for a source that must keep what changes in these."""
        part = await self._scan(ScanRange(start=start, rows_max=PAGE_ROWS, bytes_max=PAGE_BYTES))
        if part.rest and part.rest == start:
            part = await self._scan(ScanRange(start=start, rows_max=1, bytes_max=0))
        rows: list[Row] = []
        for key, entry in zip(part.keys, part.entries, strict=True):
            rows.append(row_of(key, KeyValue.FromString(entry)))
            if not len(rows) % ROWS_AT_ONCE:
                await asyncio.sleep(0)  # yield to client requests
        return CopiedPage(rows, part.rest, part.revision)

    async def terms(self) -> TermLog:
        """The shard's term log, which it keeps from the first call on."""
        try:
            reply = await self._reply(Operation(kind=TERMS), ANSWER_MS)
        except SourceRefused as refused:
            if refused.code is KvCode.INVALID_ARGUMENT:
                raise MirrorFailure(TOO_OLD) from refused
            raise
        log = TermLog.FromString(reply.value)
        if is_before_0_10(log):
            raise MirrorFailure(TOO_OLD)
        self._check((log.shard_index, log.shard_count), may_have_split=True)
        return log

    async def has_row(self, row: Row) -> bool:
        """Whether the shard has the result of the very same write. Older disks assign a version again, but later."""
        part = await self._scan(ScanRange(start=row.key, end=row.key + b"\0", rows_max=1, keys_only=True))
        if not part.keys or part.keys[0] != row.key:
            return False
        entry = KeyValue.FromString(part.entries[0])
        return (entry.version, entry.update_time_ms) == (row.version, row.update_time_ms)

    async def request_ids(self, cursor: bytes) -> RequestIds:
        """The next page of the request ids that the shard remembers. `cursor`: `next` of an earlier page, or empty."""
        reply = await self._reply(Operation(kind=EXPORT_IDS, value=cursor), TRANSFER_MS)
        page = RequestIds.FromString(reply.value)
        self._check((page.shard_index, page.shard_count))
        return page

    def rest(self) -> None:
        """The shard is not followed here for the time being. The source keeps nothing for its mirrors."""

    async def _scan(self, scan: ScanRange) -> ScanPart:
        reply = await self._reply(Operation(kind=SCAN, consistency=STRONG, scan=scan), TRANSFER_MS)
        part = ScanPart.FromString(reply.value)
        self._check((part.shard_index, part.shard_count))
        return part

    async def _changes(self, wanted: ChangesWanted, wait_ms: float) -> ShardChanges:
        reply = await self._reply(Operation(kind=CHANGES, changes=wanted), wait_ms)
        return ShardChanges.FromString(reply.value)

    async def _reply(self, request: Operation, wait_ms: float) -> Reply:
        reply = await self._ask(self._residue[0], request, self._clock.monotonic_ms() + wait_ms)
        if reply.code != Status.OK:
            raise SourceRefused(KvCode(reply.code), reply.message)
        return reply

    def _check(self, residue: Residue, *, may_have_split: bool = False) -> None:
        index, count = self._residue
        has_split = may_have_split and residue[0] == index and residue[1] > count and not residue[1] % count
        if residue != self._residue and not has_split:
            raise SourceChanging("the source's shards are being split or merged")


def row_of(key: bytes, entry: KeyValue) -> Row:
    return Row(
        key=key,
        value=entry.value,
        version=entry.version,
        create_time_ms=entry.create_time_ms,
        update_time_ms=entry.update_time_ms,
        expire_time_ms=entry.expire_time_ms,
    )


async def check_source(source: FollowedShard, at: Progress) -> int:
    """The revision of the source's shard. Raises SourceDoubtful if that seems to lack rows that it had when the
    mirror's came to `at`."""
    revision = await source.revision(may_have_split=True)
    if doubt := why_doubtful(at, revision):
        raise SourceDoubtful(doubt)
    await check_history(source, at)
    return revision


async def check_history(source: FollowedShard, at: Progress) -> bool:
    """Whether the source's shard remembers the mirror's newest change. Raises SourceDoubtful if it has another one."""
    revision = newest_change(at)
    if not revision:
        return False
    try:
        answer = await source.changes(revision - 1, at_once=True, bytes_max=1)
    except (SourceHistoryGone, SourceChanging):  # a shard that has split and forgotten answers with its present keys
        return False
    if doubt := why_other_history(at, answer.changes):
        raise SourceDoubtful(doubt)
    return True
