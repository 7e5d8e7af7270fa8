"""A model of a table with versions, TTLs and a unique index, whose application keeps writing during an undo.

It judges each write by who wrote the row that it replaces, and so does not rely on the comparisons that it checks.
"""

from __future__ import annotations

import random
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from flotta import DuplicateError, OutcomeUnknownError, VersionMismatchError
from flotta.bulk.undo_plan import WRITES, Restore, Verdict, join
from flotta.bulk.undoing import RowResult, Undo
from flotta.models import Delete, Entry

QUEUE = b"!q{"
KEYS = [QUEUE + b"mail}1", *(b"k%d" % number for number in range(8))]
TICK_MS = 100_000
LATENCY_MS = 3
LEFT = (Verdict.CHANGED_LATER, Verdict.CONFLICT)


class Row(NamedTuple):
    value: bytes
    expire_ms: int
    version: int
    writer: str  # "early": before the second copy; "late"; "undo"
    create_ms: int


Rows = dict[bytes, Row]


class ModelTable:
    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.is_unique = seed % 2 == 0
        self.values = [b"v%d" % number for number in range(10 if self.is_unique else 3)]
        self.now_ms = 1_000 * TICK_MS
        self.revision = 0
        self.rows: Rows = {}
        self.written_late = set[bytes]()
        self.is_busy = False
        self._run_application("early", 12)
        self.before = dict(self.rows)
        self.before_ms = self.revision + 1  # a row's version also serves as its update time
        self._run_application("early", 12)
        self.after = dict(self.rows)
        self._run_application("late", 2)

    def visible(self, rows: Rows, key: bytes) -> Row | None:
        row = rows.get(key)
        return None if row is None or 0 < row.expire_ms <= self.now_ms else row

    def content(self, rows: Rows, key: bytes) -> tuple[bytes, int] | None:
        row = self.visible(rows, key)
        return None if row is None else (row.value, row.expire_ms // 1_000)

    def is_taken(self, key: bytes, value: bytes) -> bool:
        others = (self.visible(self.rows, other) for other in KEYS if other != key)
        return self.is_unique and any(row is not None and row.value == value for row in others)

    def undo(self, results: list[RowResult], *, dry_run: bool = False) -> None:
        scans = [self._scan(rows) for rows in (self.before, self.after, self.rows)]
        Undo(self, (QUEUE,), results.append).run(join(*scans), dry_run=dry_run, before_ms=self.before_ms)

    def time_ms(self, key: bytes) -> int:
        self._interleave()
        return self.now_ms

    def batch(self, requests: Sequence[Restore | Delete]) -> list[object]:
        responses: dict[int, object] = {}
        for position in self.random.sample(range(len(requests)), len(requests)):
            self._interleave(may_tick=False)
            is_lost = self.is_busy and self.random.random() < 0.1
            if not is_lost or self.random.random() < 0.5:
                responses[position] = self._apply(requests[position])
            if is_lost:
                responses[position] = OutcomeUnknownError("no answer")
        return [responses[position] for position in range(len(requests))]

    def _apply(self, request: Restore | Delete) -> object:
        key = request.key
        row = self.visible(self.rows, key)
        if isinstance(request, Delete) and row is None:
            return None
        if request.if_version not in (None, 0 if row is None else row.version):
            return VersionMismatchError("another version")
        if isinstance(request, Restore) and self.is_taken(key, request.value):
            return DuplicateError("taken")
        assert not key.startswith(QUEUE), "a queue was changed"
        assert self.content(self.before, key) != self.content(self.after, key), "the copies agree"
        if row is None:
            assert self.visible(self.after, key) is None, "a later delete was lost"
        else:
            assert row.writer == "early", "a later write was lost"
        if isinstance(request, Delete):
            del self.rows[key]
        else:
            expire_time_ms = request.ttl_ms and self.now_ms + request.ttl_ms + LATENCY_MS
            self._put(key, request.value, expire_time_ms, "undo")
            if request.create_time_ms:
                self.rows[key] = self.rows[key]._replace(create_ms=request.create_time_ms)
            assert self.rows[key].create_ms == self.before[key].create_ms, "the row has another creation time"
        assert self.content(self.rows, key) == self.content(self.before, key), "the row is not as it was before"
        return self.revision

    def _scan(self, rows: Rows) -> Iterator[Entry]:
        for key in KEYS:
            self._interleave()
            if row := self.visible(rows, key):
                yield Entry(key, row.value, row.version, row.create_ms, row.version, row.expire_ms)

    def _interleave(self, *, may_tick: bool = True) -> None:
        if self.is_busy and self.random.random() < 0.1:
            self._run_application("late", 1)
        if self.is_busy and may_tick and self.random.random() < 0.05:
            self.now_ms += TICK_MS

    def _run_application(self, writer: str, writes: int) -> None:
        for _ in range(writes):
            key = self.random.choice(KEYS)
            value = self.random.choice([None, None, *self.values])
            ticks = self.random.choice([0, 0, 0, 1, 2, 50])
            if value is None:
                self.rows.pop(key, None)
            elif self.is_taken(key, value):
                continue
            else:
                self._put(key, value, ticks and self.now_ms + ticks * TICK_MS - TICK_MS // 2, writer)
            if writer == "late":
                self.written_late.add(key)

    def _put(self, key: bytes, value: bytes, expire_ms: int, writer: str) -> None:
        self.revision += 1
        replaced = self.visible(self.rows, key)
        create_ms = self.revision if replaced is None else replaced.create_ms
        self.rows[key] = Row(value, expire_ms, self.revision, writer, create_ms)


def check_seed(seed: int) -> set[Verdict]:
    """Runs that race with writers and may be interrupted, then quiet ones. Returns all verdicts."""
    table = ModelTable(seed)
    results: list[RowResult] = []
    table.is_busy = True
    for _ in range(seed % 3):
        try:
            table.undo(results)
        except OutcomeUnknownError:
            continue
    table.is_busy = False

    rows = dict(table.rows)
    planned: list[RowResult] = []
    table.undo(planned, dry_run=True)
    assert table.rows == rows, "a dry run wrote"
    done: list[RowResult] = []
    table.undo(done)
    _check_result(table, done)
    verdicts = {result.key: result.verdict for result in done}
    assert [verdicts[key] in (verdict, Verdict.CONFLICT) for key, verdict, _ in planned] == [True] * len(done)

    again: list[RowResult] = []
    table.undo(again)
    assert not [result for result in again if result.verdict in WRITES], "a second run found more to do"
    _check_modified_copy(ModelTable(seed))
    _check_slow_backup(ModelTable(seed))
    assert Verdict.COPY_MODIFIED not in {result.verdict for result in results}, "a good copy was doubted"
    return {result.verdict for result in (*results, *done)}


def _check_modified_copy(table: ModelTable) -> None:
    """Writes to the earlier copy harm no row that was unchanged between the copies, and their values replace none."""
    unchanged = {key for key, row in table.after.items() if table.before.get(key) == row}
    overwritten = {key for key in KEYS if table.visible(table.after, key) and table.random.random() < 0.5}
    for key in unchanged:
        del table.before[key]
    for key in overwritten:
        table.before[key] = Row(b"stray", 0, 1 << 32, "late", 1)
    protected = {key: table.rows.get(key) for key in unchanged | overwritten}
    table.undo([])
    assert {key: table.rows.get(key) for key in protected} == protected, "a modified copy has damaged the table"


def _check_slow_backup(table: ModelTable) -> None:
    """The changes happen after the shard was saved, but before the earlier backup ends. Only new rows are in doubt."""
    table.before_ms = table.revision + 1
    table.now_ms -= TICK_MS  # so that no row is about to expire
    results: list[RowResult] = []
    table.undo(results, dry_run=True)
    differing = [key for key in KEYS if table.content(table.before, key) != table.content(table.after, key)]
    assert [result.key for result in results] == differing, "a row was silently left"
    doubted = {result.key for result in results if result.verdict is Verdict.COPY_MODIFIED}
    assert doubted.isdisjoint(table.before), "an updated row was skipped"


def _check_result(table: ModelTable, results: list[RowResult]) -> None:
    differing = [key for key in KEYS if table.content(table.before, key) != table.content(table.after, key)]
    assert sorted(result.key for result in results) == differing, "each differing key is reported once"
    for key, verdict, _ in results:
        is_reverted = table.content(table.rows, key) == table.content(table.before, key)
        assert (verdict is Verdict.IGNORED) == key.startswith(QUEUE)
        assert verdict is Verdict.IGNORED or is_reverted == (verdict not in LEFT), "the report is wrong"
        if verdict is Verdict.CHANGED_LATER:
            assert key in table.written_late, "a row was skipped without a reason"
        if verdict is Verdict.CONFLICT:
            assert table.is_taken(key, table.before[key].value), "a conflict has gone"
