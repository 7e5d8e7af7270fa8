"""The merge commands in isolation: the target ends up with the sources' rows, for any order of pages, writes and
sweeps."""

from __future__ import annotations

from typing import Any

import pytest
from flotta_cluster.hashing import shard_index
from flotta_replica.registry import raise_revisions
from flotta_runtime.saved_rows import SavedRow
from flotta_storage.backups.restored_rows import LoadKind
from flotta_storage.core import keys
from flotta_storage.core.dedup import WINDOW_MS
from flotta_storage.core.rows import header_of, value_of
from flotta_storage.core.shard_state import Stage, decode_state, encode_state, new_shard_state
from flotta_storage.core.writes import Write, WriteKind
from flotta_storage.merge import merge_source
from flotta_storage.merge.merge_source import (
    CopyPhase,
    SourcePage,
    end_history_payload,
    page_of,
    seal_payload,
    start_history_payload,
)
from flotta_storage.merge.merge_target import (
    MergeKind,
    MergeSource,
    OpenMerge,
    cancel_merge_payload,
    copy_payload,
    merge_payload,
    start_merge_payload,
)
from flotta_storage.reads.row_reads import Miss
from flotta_storage.split import open_splits
from flotta_storage.split.split_commands import Split, SplitKind
from hypothesis import given
from hypothesis import strategies as st
from kv_writes import fingerprint
from property_examples import examples
from storage_support import DictView, ShardModel

ORDER = 7
KEYS = [b"k%d" % number for number in range(8)]


@pytest.fixture(autouse=True)
def small_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(merge_source, "SLICE_ROWS", 2)


def write_of(key: bytes, value: bytes = b"v", request: str = "", **fields: Any) -> Write:
    made = Write(key, value, request_id=request.encode(), **fields)
    return made._replace(fingerprint=fingerprint(made)) if request else made


class Merge:
    """Shards (0, n) to (n - 1, n); the first is the target of all others."""

    def __init__(self, count: int = 3) -> None:
        self.shards = [ShardModel(index, count, revision_base=1000 * index) for index in range(count)]
        self.target, self.others = self.shards[0], self.shards[1:]
        self.asked = OpenMerge(
            ORDER, 1, tuple(MergeSource(f"shard-{index}", 100 + index, index) for index in range(1, count))
        )

    def home(self, key: bytes) -> ShardModel:
        return self.shards[shard_index(key, len(self.shards))]

    def begin(self) -> None:
        for shard in self.others:
            assert shard.do(start_history_payload(0)) is True
        assert self.target.do(start_merge_payload(0, self.asked)) is True

    def source(self, number: int) -> MergeSource:
        open_merge = self.target.open_merge()
        assert open_merge is not None
        return open_merge.sources[number]

    def page(self, number: int, view: DictView | None = None) -> SourcePage | None:
        source = self.source(number)
        view = self.others[number].frozen() if view is None else view
        return page_of(view, source.phase, source.cursor, source.token)

    def pull(self, number: int) -> bool:
        """Whether there was anything new."""
        source, page = self.source(number), self.page(number)
        assert page is not None
        if not page.rows and (page.phase, page.cursor) == (source.phase, source.cursor):
            return False
        assert self.target.do(copy_payload(0, ORDER, source, page)) is True
        return True

    def finish(self) -> MergeKind:
        for number, shard in enumerate(self.others):
            assert shard.do(seal_payload(0)) is True
            while self.pull(number):
                pass
        open_merge = self.target.open_merge()
        assert open_merge is not None and open_merge.whole
        gap = open_merge.revision - self.target.revision()
        if gap > 0:
            assert self.target.do(merge_payload(0, ORDER)) is MergeKind.TOO_LOW
            self.target.do(raise_revisions(gap))
        result: MergeKind = self.target.do(merge_payload(0, ORDER))
        return result

    def check(self) -> None:
        """The target has each living row, and each request id, of all of them, and its index rows are right."""
        now_ms, rows = self.target.group_time_ms, self.target.rows
        for shard in self.shards:
            assert shard.group_time_ms <= now_ms and shard.revision() <= self.target.revision()
        living: dict[bytes, bytes] = {}
        known: dict[bytes, bytes] = {}
        for shard in self.shards:
            for key, row in shard.rows.items():
                if shard is not self.target or shard_index(_user_key(key), len(self.shards)) == 0:
                    if key.startswith(keys.DATA_PREFIX) and not header_of(row).expired(now_ms):
                        living[key] = row
                    if key.startswith(open_splits.DEDUP.low) and not _out_of_window(row, now_ms):
                        known[key] = row
        assert {k: v for k, v in rows.items() if k[:1] == b"d" and not header_of(v).expired(now_ms)} == living
        dedup = {k: v for k, v in rows.items() if k.startswith(open_splits.DEDUP.low)}
        assert {k: v for k, v in dedup.items() if not _out_of_window(v, now_ms)} == known
        expiring = {
            keys.expiry_key(header_of(v).expire_ms, k[1:])
            for k, v in rows.items()
            if k[:1] == b"d" and header_of(v).expire_ms
        }
        assert {k for k in rows if k.startswith(keys.EXPIRY_PREFIX)} == expiring
        indexed = {k for k in rows if k.startswith(b"q") and not k.startswith(open_splits.DEDUP.low)}
        assert indexed == {open_splits.DEDUP.index_key(k, v) for k, v in dedup.items()}


def _user_key(key: bytes) -> bytes:
    if key.startswith(keys.DATA_PREFIX):
        return open_splits.DATA.key_of(key)
    return open_splits.DEDUP.key_of(key) if key.startswith(open_splits.DEDUP.low) else b""


def _out_of_window(row: bytes, now_ms: int) -> bool:
    return int.from_bytes(row[:8], "big") + WINDOW_MS <= now_ms


def test_record_of_each_stage_round_trips() -> None:
    first = new_shard_state("shard-1", "default", 1, 3)
    assert encode_state(first)[0] == 1, "as builds before stages wrote it"
    for stage in Stage:
        state = decode_state(encode_state(first))
        staged = type(state)(state.shard_id, state.table, 4, 1, 3, 9, stage)
        assert decode_state(encode_state(staged)) == staged
    sealed = type(first)("shard-1", "default", 2, 1, 3, 1, Stage.SEALED)
    key = next(key for key in KEYS if shard_index(key, 3) == 1)
    assert first.owns(key) and first.admits(1, key) and first.admits(0, key)
    assert not sealed.owns(key) and not sealed.admits(2, key) and not sealed.admits(0, key)
    assert sealed.own([key, key]) == [False, False]


def test_versions_keep_rising_after_a_merge_and_retries_are_recognised() -> None:
    merge = Merge()
    writes = {key: write_of(key, request=f"id-{key!r}") for key in KEYS}
    first = {key: merge.home(key).write(write, at_ms=50)[0] for key, write in writes.items()}
    merge.begin()
    (refused,) = merge.others[0].write(write_of(KEYS[0], epoch=9), at_ms=60)
    assert refused.kind is WriteKind.SHARD_MOVED
    assert merge.finish() is MergeKind.MERGED
    merge.check()
    state = merge.target.state()
    assert (state.shard_index, state.shard_count, state.epoch, state.stage) == (0, 1, 2, Stage.SERVES)
    for key, write in writes.items():
        (again,) = merge.target.write(write, at_ms=70)
        assert (again.kind, again.duplicate, again.version) == (WriteKind.OK, True, first[key].version)
        row = merge.target.read(key)
        assert isinstance(row, bytes) and value_of(row) == b"v" and header_of(row).version == first[key].version
        (fresh,) = merge.target.write(write_of(key, if_version_equals=first[key].version), at_ms=70)
        assert fresh.kind is WriteKind.OK and fresh.version > first[key].version


def test_sealed_shard_ignores_entries_in_flight() -> None:
    merge = Merge()
    merge.begin()
    key = next(key for key in KEYS if merge.home(key) is merge.others[0])
    merge.others[0].write(write_of(key, b"before"))
    assert merge.others[0].do(seal_payload(0)) is True
    for epoch in (0, 1, 2):
        (late,) = merge.others[0].write(write_of(key, b"late", epoch=epoch))
        assert late.kind is WriteKind.SHARD_MOVED
        assert merge.others[0].read(key, epoch) is Miss.MOVED
    for payload in (end_history_payload(0), start_history_payload(0), seal_payload(0)):
        merge.others[0].do(payload)
        assert merge.others[0].state().sealed
    assert merge.finish() is MergeKind.MERGED
    row = merge.target.read(key)
    assert isinstance(row, bytes) and value_of(row) == b"before"


def test_last_changes_are_copied_including_rejected_request_ids() -> None:
    merge = Merge()
    merge.begin()
    other = merge.others[0]
    ours = [key for key in (b"x%d" % number for number in range(100)) if merge.home(key) is other][:7]
    while merge.pull(0):
        pass
    for key in ours:
        other.write(write_of(key), at_ms=30)
    again = write_of(ours[0], request="rejected", if_not_exists=True)
    assert other.write(again, at_ms=31)[0].kind is WriteKind.ALREADY_EXISTS
    assert other.do(seal_payload(0)) is True
    assert merge.pull(0) and not merge.source(0).whole, "the history is longer than a page"
    assert merge.finish() is MergeKind.MERGED
    merge.check()
    merge.target.write(write_of(ours[0], delete=True))
    (known,) = merge.target.write(again, at_ms=32)
    assert (known.kind, known.duplicate) == (WriteKind.ALREADY_EXISTS, True)


def test_copied_rows_stay_hidden_until_merged_and_vanish_on_cancel() -> None:
    merge = Merge()
    for key in KEYS:
        merge.home(key).write(write_of(key, request="once", ttl_ms=1000), at_ms=10)
    own = dict(merge.target.rows)
    merge.begin()
    for number in (0, 1):
        while merge.pull(number):
            pass
    key = next(key for key in KEYS if merge.home(key) is not merge.target)
    assert keys.data_key(key) in merge.target.rows
    assert merge.target.read(key) is Miss.MOVED
    assert merge.target.write(write_of(key))[0].kind is WriteKind.SHARD_MOVED
    assert merge.target.do(merge_payload(0, ORDER)) is MergeKind.NOT_WHOLE, "nothing is sealed"
    assert merge.target.do(cancel_merge_payload(0, ORDER + 1)) is False
    assert merge.target.do(cancel_merge_payload(0, ORDER)) is True
    assert merge.target.do(start_merge_payload(0, merge.asked)) is False, "not before that is gone"
    for _ in range(100):
        if merge.target.prune(rows_max=3).done:
            break
    assert merge.target.rows == own
    assert merge.target.do(start_merge_payload(0, merge.asked)) is True


def test_only_matching_shards_merge_and_other_operations_are_refused() -> None:
    merge = Merge()
    short = OpenMerge(ORDER, 1, merge.asked.sources[:1])
    for wrong in (short, OpenMerge(ORDER, 0, ()), OpenMerge(ORDER, 2, merge.asked.sources), OpenMerge(ORDER, 3, ())):
        assert merge.target.do(start_merge_payload(0, wrong)) is False
    merge.begin()
    assert merge.target.do(start_merge_payload(0, merge.asked)) is True, "asked again it is so already"
    assert merge.target.do(start_merge_payload(0, OpenMerge(8, 1, merge.asked.sources))) is False
    assert merge.target.do(start_history_payload(0)) is False
    children = tuple(open_splits.Child(f"shard-{index}", 50, index, 5) for index in (3,))
    for shard, index in ((merge.target, 0), (merge.others[0], 1)):
        child = tuple(open_splits.Child(f"shard-{index + 3}", 50, index + 3, 5) for _ in children)
        assert shard.split(Split(6, 1, (1,), child)) is SplitKind.NOT_NOW
    row = SavedRow(KEYS[0], b"v", 1, 1, 1, 0)
    assert merge.home(KEYS[0]).load(row).kind is LoadKind.MOVED


def test_restarted_history_has_a_new_identity() -> None:
    merge = Merge()
    merge.begin()
    for key in KEYS:
        merge.home(key).write(write_of(key))
    assert merge.pull(0)
    token = merge.source(0).token
    other = merge.others[0]
    assert other.do(start_history_payload(0)) is True and merge.page(0) is not None
    while not other.do(end_history_payload(0)):
        assert other.state().stage is Stage.SERVES and page_of(other.frozen(), CopyPhase.ROWS, b"") is None
    assert not any(key.startswith(keys.CHANGE_PREFIX) for key in other.rows)
    assert other.do(start_history_payload(0)) is True
    page = merge.page(0)
    assert page is not None and page.token != token and not page.rows
    assert merge.target.do(copy_payload(0, ORDER, merge.source(0), page)) is False


WHAT = ("put", "put", "delete", "once", "once", "expire", "pull", "tail", "ask", "land", "freeze", "old")
STEPS = st.lists(st.tuples(st.sampled_from(WHAT), st.integers(0, 7), st.integers(0, 3)), max_size=120)


@examples(100)
@given(STEPS, st.integers(0, 30))
def test_no_page_order_loses_or_resurrects_rows(steps: Any, begin_at: int) -> None:
    merge = Merge()
    clock = 10
    requests: list[tuple[int, MergeSource, SourcePage]] = []
    frozen: list[tuple[int, DictView]] = []
    steps = [*steps[:begin_at], ("begin", 0, 0), *steps[begin_at:]]
    begun = False
    for action, number, extra in steps:
        clock += 7
        key, which = KEYS[number], number % 2
        shard = merge.home(key)
        at_ms = clock + 40 * merge.shards.index(shard)  # their clocks differ
        if action == "put":
            shard.write(write_of(key, b"%d" % clock, ttl_ms=extra * 30), at_ms=at_ms)
        elif action == "delete":
            shard.write(write_of(key, delete=True), at_ms=at_ms)
        elif action == "once":
            shard.write(write_of(key, b"once", f"r{extra}", if_not_exists=extra == 1), at_ms=at_ms)
        elif action == "expire":
            merge.shards[number % 3].expire(clock + 40 * (number % 3))
        elif action == "begin":
            merge.begin()
            begun = True
        elif begun and action == "pull":
            merge.pull(which)
        elif begun and action == "tail":
            while merge.pull(which):
                pass
        elif begun and action == "ask":
            page = merge.page(which)
            assert page is not None
            requests.append((which, merge.source(which), page))
        elif begun and action == "land" and requests:
            _, source, page = requests[number % len(requests)]
            merge.target.do(copy_payload(0, ORDER, source, page))  # late, or twice
        elif begun and action == "freeze":
            frozen.append((which, merge.others[which].frozen()))
        elif begun and action == "old" and frozen:
            which, view = frozen[number % len(frozen)]  # a replica that lags
            source, old = merge.source(which), merge.page(which, view)
            assert old is not None
            merge.target.do(copy_payload(0, ORDER, source, old))
    assert merge.finish() is MergeKind.MERGED
    merge.check()
