"""`kv.clear@1`, and the sweeps of a shard that had one."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest
from flotta_consensus.api import EntryKind, LogEntry, Members
from flotta_embedded.testing import SimEngine
from flotta_replica.machine import Machine
from flotta_storage.command_registry import new_registry
from flotta_storage.core import keys
from flotta_storage.core.commands import new_shard_rows
from flotta_storage.core.resharding.open_splits import OpenSplit, encode_open_split
from flotta_storage.core.shard_state import Stage, decode_state, encode_state
from flotta_storage.core.writes import Write
from flotta_storage.deletion.clear_command import FEW_BYTES, FEW_ROWS, ClearKind, clear_payload
from flotta_storage.deletion.expire_command import expire_payload

from tests.harness.storage.kv_writes import encode_payload, encode_write

NOW_MS = 1_700_000_000_000


class Shard:
    def __init__(self, stage: Stage = Stage.SERVES, also: tuple[tuple[bytes, bytes], ...] = ()) -> None:
        ((key, row),) = new_shard_rows("t1-0", "t1", 0, 1)
        rows = [(key, encode_state(replace(decode_state(row), stage=stage))), *also]
        self.machine = Machine.create(SimEngine(), "g", new_registry(), members=Members((1 << 32 | 1,)), rows=rows)
        self.now_ms = NOW_MS

    def apply(self, *payloads: bytes) -> list[Any]:
        first = self.machine.applied_index() + 1
        entries = [LogEntry(index, 2, EntryKind.NORMAL, payload) for index, payload in enumerate(payloads, start=first)]
        return list(self.machine.apply_many(entries))

    def put(self, *names: bytes, value: bytes = b"v", ttl_ms: int = 0) -> None:
        writes = [encode_write(Write(key, value, ttl_ms=ttl_ms)) for key in names]
        self.apply(*(encode_payload(self.now_ms, write) for write in writes))

    def clear(self, start: bytes = b"", end: bytes = b"", epoch: int = 1) -> ClearKind:
        (outcome,) = self.apply(clear_payload(self.now_ms, epoch, start, end))
        assert isinstance(outcome.kind, ClearKind)
        return outcome.kind

    def sweep(self, *, careful: bool = True) -> int:
        payload = expire_payload(self.now_ms, careful=careful)
        return self.apply(payload)[0].swept

    def keys(self) -> set[bytes]:
        return {row[1:] for row, _ in self.machine.view().scan(keys.DATA_PREFIX, keys.DATA_END)}

    def indexed(self) -> int:
        return sum(1 for _ in self.machine.view().scan(keys.EXPIRY_PREFIX, keys.EXPIRY_END))


def names(prefix: bytes, count: int) -> list[bytes]:
    return [prefix + b"%05d" % number for number in range(count)]


def test_range_is_deleted_and_its_neighbours_stay() -> None:
    for count in (FEW_ROWS, FEW_ROWS + 1):
        shard = Shard()
        shard.put(b"a", b"c", *names(b"b", count))
        view = shard.machine.freeze()
        assert shard.clear(b"b", b"c") is ClearKind.DONE
        assert shard.keys() == {b"a", b"c"}
        assert view.get(keys.data_key(b"b00000")) is not None, "a frozen view changed"
        view.close()
        shard.put(b"b00000")
        assert shard.clear(b"b") is ClearKind.DONE
        assert shard.keys() == {b"a"}
        assert shard.clear(b"b", b"a") is shard.clear() is ClearKind.DONE
        assert shard.keys() == set()


def test_small_clear_leaves_nothing_behind() -> None:
    shard = Shard()
    shard.put(*names(b"", FEW_ROWS), ttl_ms=1_000)
    shard.clear()
    assert shard.indexed() == 0
    assert shard.machine.view().get(keys.CLEARED_KEY) is None


@pytest.mark.parametrize("rows", [FEW_ROWS + 1, 2])
def test_a_sweep_after_a_clear_looks_at_the_rows(rows: int) -> None:
    """Two rows are enough, if they are long."""
    shard = Shard()
    value = b"x" * (FEW_BYTES // 2 if rows == 2 else 1)
    old = names(b"", rows)
    shard.put(*old, value=value, ttl_ms=1_000)
    shard.clear()
    assert shard.keys() == set() and shard.indexed() == rows
    shard.put(old[0])
    shard.put(old[1], ttl_ms=5_000)
    shard.now_ms += 1_000
    assert shard.sweep() == rows
    assert shard.keys() == set(old[:2]) and shard.indexed() == 1
    shard.now_ms += 4_000
    assert shard.sweep() == 1
    assert shard.keys() == {old[0]} and shard.indexed() == 0


def test_both_sweeps_agree_if_nothing_was_cleared() -> None:
    found = []
    for careful in (False, True):
        shard = Shard()
        shard.put(*names(b"a", 5), ttl_ms=1_000)
        shard.put(*names(b"b", 5), ttl_ms=3_000)
        shard.put(*names(b"c", 5))
        results = shard.apply(*(expire_payload(NOW_MS + at_ms, 4, careful=careful) for at_ms in (1_000, 1_000, 1_001)))
        found.append((results, shard.keys(), shard.indexed()))
    assert found[0] == found[1]
    assert [result.swept for result in found[0][0]] == [4, 1, 0]


def test_index_only_sweep_works_for_shards_never_cleared() -> None:
    shard = Shard()
    shard.put(b"a", ttl_ms=1)
    shard.now_ms += 1
    assert shard.sweep(careful=False) == 1


def test_other_shards_are_not_cleared() -> None:
    """Their spaces have rows that are not theirs, or others wait for a note of each row."""
    open_split = ((keys.SPLIT_KEY, encode_open_split(OpenSplit(2, 1, 1, (1,), ()))),)
    for shard, expected in (
        (Shard(Stage.SOURCE), ClearKind.CHANGING),
        (Shard(Stage.TARGET), ClearKind.CHANGING),
        (Shard(also=open_split), ClearKind.CHANGING),
        (Shard(Stage.SEALED), ClearKind.SHARD_MOVED),
    ):
        assert shard.clear() is expected
    assert Shard().clear(epoch=2) is ClearKind.SHARD_MOVED


def test_what_follows_in_the_same_batch_sees_an_empty_range() -> None:
    shard = Shard()
    shard.put(*names(b"", FEW_ROWS + 1))
    once = encode_write(Write(b"00000", b"new", if_not_exists=True))
    _, written = shard.apply(clear_payload(NOW_MS, 1, b"", b""), encode_payload(NOW_MS, once))
    assert written.kind.name == "OK"
    assert shard.keys() == {b"00000"}
