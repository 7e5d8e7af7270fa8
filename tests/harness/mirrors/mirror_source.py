"""A shard of a source and the shard that mirrors it, in memory."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass, field

from flotta_cluster.errors import KvCode
from flotta_cluster.retry import Failure, Fate
from flotta_gateway.core.mirror_failures import SourceLost
from flotta_gateway.dispatch.node_call import RequestFailed
from flotta_gateway.mirrors.replication.local_shard import Landed
from flotta_gateway.mirrors.replication.steps import CopiedPage, has_part
from flotta_proto.flotta.mirror_pb2 import NamedTerm, Progress, Step, Term, TermLog, Witness
from flotta_proto.flotta.storage_pb2 import CHANGES, SCAN, TERMS, Operation, Reply, ScanPart, ShardChanges
from flotta_proto.flotta.watch_pb2 import Change, Range, Row
from flotta_proto.kvdb.gateway_pb2 import KeyValue, Status


def within(key: bytes, start: bytes, end: bytes) -> bool:
    return start <= key and (not end or key < end)


class Source:
    """A shard whose states are all remembered."""

    def __init__(self) -> None:
        self.revision = 0
        self.states: list[dict[bytes, Row]] = [{}]
        self.changes: list[Change] = []

    def change(self, *rows: Row, cleared: tuple[tuple[bytes, bytes], ...] = ()) -> None:
        self.revision += 1
        state = {key: row for key, row in self.states[-1].items() if not any(within(key, *one) for one in cleared)}
        for row in rows:
            row.version, row.update_time_ms = self.revision, self.revision * 10
            state.pop(row.key, None)
            if not row.deleted:
                state[row.key] = row
        self.states.append(state)
        ranges = [Range(start=start, end=end) for start, end in cleared]
        self.changes.append(Change(revision=self.revision, time_ms=self.revision * 10, rows=rows, cleared=ranges))

    def refuse(self) -> None:
        """A revision without a change."""
        self.revision += 1
        self.states.append(self.states[-1])

    def after(self, revision: int, upto: int) -> list[Change]:
        return [change for change in self.changes if revision < change.revision <= upto]

    def page(self, start: bytes, count: int) -> CopiedPage:
        keys = sorted(key for key in self.states[-1] if key >= start)
        end = keys[count] if len(keys) > count else b""
        return CopiedPage([self.states[-1][key] for key in keys[:count]], end, self.revision)


@dataclass
class Mirror:
    """A shard that takes steps as storage nodes do."""

    at: Progress = field(default_factory=Progress)
    rows: dict[bytes, Row] = field(default_factory=dict)

    def take(self, step: Step) -> bool:
        fresh = Progress(copy=step.after.copy) if step.after.copy > self.at.copy else self.at
        if step.before != fresh or self.at.ended_ms:
            return False
        if step.HasField("cleared"):
            bounds = step.cleared.start, step.cleared.end
            self.rows = {key: row for key, row in self.rows.items() if not within(key, *bounds)}
        for row in step.rows:
            self.rows.pop(row.key, None)
            if not row.deleted:
                self.rows[row.key] = row
        self.at = step.after
        return True

    def check(self, source: Source) -> None:
        if not has_part(self.at):
            known = {key: row for key, row in self.rows.items() if self.at.whole or key < self.at.key}
            state = source.states[self.at.revision]
            assert known == {key: row for key, row in state.items() if self.at.whole or key < self.at.key}


def put(key: bytes, value: bytes = b"v") -> Row:
    return Row(key=key, value=value)


class AskedSource(Source):
    """Answers as the source's gateways do. `failures` are taken one by one, before any answer, and when a wait ends."""

    def __init__(self) -> None:
        super().__init__()
        self.residue = (0, 1)
        self.since = 0  # changes up to this revision are forgotten
        self.started_ms = 1 << 60  # of its leader's process; by default after every change
        self.named: dict[int, int] = {}  # the last revision of each ended term, by its id
        self.term_id = 0  # of the current term; 0: it has no name
        self.stuck = False  # it reports no changes
        self.failures: list[SourceLost | Reply] = []
        self.waits_until_ms = 0.0  # the deadline of the newest request, if it waits for a change
        self.slow_until_ms = 0.0  # answers with changes come then, after earlier deadlines
        self.asked = 0
        self.news = asyncio.Event()
        self._is_over = False  # the request that waits has waited long enough
        self._heard = asyncio.Event()

    def change(self, *rows: Row, cleared: tuple[tuple[bytes, bytes], ...] = ()) -> None:
        super().change(*rows, cleared=cleared)
        self.news.set()

    def elect(self, term_id: int) -> None:
        if self.term_id:
            self.named[self.term_id] = self.revision
        self.term_id = term_id
        self.refuse()

    def end_wait(self) -> None:
        self._is_over = True
        self.news.set()

    async def ask(self, index: int, request: Operation, deadline_ms: float) -> Reply:
        assert index == self.residue[0]
        self.asked += 1
        waits = request.kind == CHANGES and request.changes.HasField("after") and not request.changes.at_once
        self.waits_until_ms = deadline_ms if waits else 0.0
        self._heard.set()
        await asyncio.sleep(0)
        if self.failures:
            failure = self.failures.pop(0)
            if isinstance(failure, SourceLost):
                raise failure
            return failure
        if request.kind == TERMS:
            first = self.revision + 1
            running = Term(first_revision=first, logged_revision=first, leader_started_ms=self.started_ms)
            log = TermLog(terms=[running], shard_index=self.residue[0], shard_count=self.residue[1])
            log.current_id = self.term_id
            named = self.named | ({self.term_id: self.revision} if self.term_id else {})
            log.named.extend(NamedTerm(term_id=term_id, last_revision=last) for term_id, last in named.items())
            return Reply(code=Status.OK, value=log.SerializeToString())
        value = self._scan(request) if request.kind == SCAN else await self._changes(request)
        if isinstance(value, ShardChanges) and value.changes and deadline_ms < self.slow_until_ms:
            raise SourceLost(True, "Deadline Exceeded")
        if waits and self.failures:
            return await self.ask(index, request, deadline_ms)
        return Reply(code=Status.OK, value=value.SerializeToString(), revision=self.revision)

    async def next_request(self) -> None:
        self._heard.clear()
        await self._heard.wait()

    def _scan(self, request: Operation) -> ScanPart:
        page, (index, count) = self.page(request.scan.start, request.scan.rows_max), self.residue
        part = ScanPart(rest=page.end, revision=page.revision, shard_index=index, shard_count=count)
        size = 0
        for row in page.rows:
            size += len(row.key + row.value)
            if request.scan.bytes_max and size > request.scan.bytes_max:
                part.rest = row.key
                break
            part.keys.append(row.key)
            entry = KeyValue(key=row.key, value=row.value, version=row.version, update_time_ms=row.update_time_ms)
            part.entries.append(entry.SerializeToString())
        return part

    async def _changes(self, request: Operation) -> ShardChanges:
        assert request.kind == CHANGES
        wanted, (index, count) = request.changes, self.residue
        found = ShardChanges(shard_index=index, shard_count=count)
        if self.stuck and wanted.HasField("after"):
            found.upto = wanted.after
            return found
        while wanted.HasField("after"):
            if not self.since <= wanted.after <= self.revision:
                found.compacted = f"revision {wanted.after} is not known"
                break
            found.changes.extend(self.after(wanted.after, self.revision)[:3])
            if found.changes or wanted.at_once:
                break
            self.news.clear()
            await self.news.wait()
            if self._is_over:
                self._is_over = False
                break
        rest = found.changes and found.changes[-1] is not self.changes[-1]
        found.upto = found.changes[-1].revision if rest else self.revision
        found.term_id = next((term_id for term_id, last in self.named.items() if found.upto <= last), self.term_id)
        return found


class TakingShard(Mirror):
    """A `LocalShard`. With `lose`, its next answers get lost after it has taken the step."""

    first_copy = 0
    index = 0
    table_id = "t1"

    def __init__(self) -> None:
        super().__init__()
        self.revision = 0
        self.lose = 0
        self.witnesses: list[Witness] = []
        self.stores_witnesses = True  # False: its release is older
        self.moved = asyncio.Event()

    async def newest_row(self, end: bytes = b"", without: Sequence[Witness] = ()) -> Row | None:
        rows = (row for row in self.rows.values() if within(row.key, b"", end))
        return max(rows, key=lambda row: row.version, default=None)

    async def progress(self) -> Landed:
        await asyncio.sleep(0)
        return Landed(self.at, self.revision, self.witnesses)

    async def take(self, step: Step) -> Landed:  # type: ignore[override]
        assert step.num_shards
        await asyncio.sleep(0)
        self.revision += 1
        if super().take(step) and self.stores_witnesses:
            self.witnesses = [step.witness] if step.HasField("witness") else []
        self.moved.set()
        if self.lose:
            self.lose -= 1
            raise RequestFailed(Failure(Fate.LOST, KvCode.TIMEOUT, "the node did not answer"))
        return Landed(self.at, self.revision, self.witnesses)
