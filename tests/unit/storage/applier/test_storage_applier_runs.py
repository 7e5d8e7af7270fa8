"""How the applier reads and writes: where its runs end, what it keeps in memory, and what it does at bad input."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pytest
from flotta_consensus.api import EntryKind, LogEntry, StateCorrupt
from flotta_embedded.testing import SimEngine, SimView
from flotta_proto.flotta.cross_shard_pb2 import Finish, Prepare
from flotta_proto.flotta.txn_pb2 import Txn
from flotta_replica.api import BulkResult
from flotta_replica.codec import encode_command
from flotta_replica.errors import UnknownCommandError
from flotta_replica.machine import Machine
from flotta_storage.applier.runs import apply_run
from flotta_storage.command_registry import new_registry
from flotta_storage.core.commands import new_shard_rows
from flotta_storage.core.keys import LEDGER_KEY, SHARD_KEY, data_key
from flotta_storage.core.rows import READ_AT_ONCE, encode_row
from flotta_storage.core.txn_limits import READ_BYTES_MAX
from flotta_storage.core.write_runs import WriteResults
from flotta_storage.core.writes import WriteKind, WriteResult
from flotta_storage.cross_shard.part_commands import finish_payload, prepare_payloads
from flotta_storage.deletion.expire_command import expire_payload
from flotta_storage.txns.txn_command import TxnKind

from tests.harness.storage.log_entries import txn_payload, write_payload
from tests.harness.storage.model.shard_pair import MEMBERS
from tests.unit.storage.storage_support import LiveDictView

NOW_MS = 60
SHARD = new_shard_rows("s", "t1", 0, 1)
OLD_ROW = encode_row(3, 10, 20, 0, b"old")


def write(key: bytes, value: bytes = b"", *, delete: bool = False, ttl_ms: int = 0, request_id: str = "") -> bytes:
    return write_payload(NOW_MS, key, value, delete, 1, ttl_ms, 0, False, request_id)


def txn(*steps: dict) -> bytes:
    return txn_payload(NOW_MS, 1, b"k", "", Txn(success=steps).SerializeToString())


PUT = txn({"put": {"key": b"k"}})
DELETE = txn({"delete": {"key": b"k"}})


def run(payloads: Sequence[bytes], view: LiveDictView | None = None) -> BulkResult:
    kept = dict.fromkeys(new_registry().kept_rows) | dict(SHARD)
    return apply_run(view or LiveDictView({}), kept, payloads, 100, 0)


def apply(machine: Machine, payloads: Sequence[bytes]) -> Sequence[Any]:
    numbered = enumerate(payloads, machine.applied_index() + 1)
    return machine.apply_many([LogEntry(index, 1, EntryKind.NORMAL, payload) for index, payload in numbered])


def test_a_run_writes_one_row_for_each_key() -> None:
    payloads = [write(b"a", b"1"), write(b"b", b"2"), write(b"a", b"3"), write(b"c", delete=True)]
    made = run(payloads, LiveDictView({b"db": OLD_ROW, b"dc": OLD_ROW}))
    assert made.puts == [(b"da", encode_row(102, 60, 60, 0, b"3")), (b"db", encode_row(101, 10, 60, 0, b"2"))]
    assert (made.deletes, made.now_ms) == ([b"dc"], NOW_MS)
    assert list(made.results) == [WriteResult(WriteKind.OK, number, number) for number in (100, 101, 102, 103)]


def test_only_stored_rows_get_tombstones() -> None:
    assert run([PUT, DELETE]).deletes == []
    assert run([DELETE, PUT, DELETE], LiveDictView({b"dk": OLD_ROW})).deletes == [b"dk"]


def test_a_part_within_one_run_leaves_neither_locks_nor_tombstones() -> None:
    prepare = Prepare(attempt={"id": b"a" * 16}, group=7, epoch=1, txn={"success": [{"put": {"key": b"k"}}]})
    vote = {"shard_id": "s", "group": 7, "shard_count": 1, "revision": 100, "has_rows": True}
    finish = Finish(attempt_id=prepare.attempt.id, decision={"votes": [vote]})
    made = run([prepare_payloads[2](9, prepare.SerializeToString()), finish_payload(9, finish.SerializeToString())])
    assert ([key for key, _ in made.puts], made.deletes) == ([b"dk", LEDGER_KEY, SHARD_KEY], [])


def test_a_run_ends_before_a_range_that_it_may_have_changed() -> None:
    scan = txn({"get": {"range_end": b""}})
    assert len(run([scan, scan, PUT, DELETE, scan]).results) == 4


def test_one_other_entry_does_not_prevent_batching_thousands() -> None:
    machine = Machine.create(SimEngine(), "g", new_registry(), members=MEMBERS, rows=SHARD)
    results = apply(machine, [*[write(b"k")] * 1_000, expire_payload(NOW_MS, 1), *[write(b"k")] * 2_000])
    assert (len(results), machine.version) == (3_001, 3)


def test_an_unknown_version_stops_the_machine_before_its_entry() -> None:
    machine = Machine.create(SimEngine(), "g", new_registry(), members=MEMBERS, rows=SHARD)
    with pytest.raises(UnknownCommandError, match=r"kv\.txn@9"):
        apply(machine, [PUT, encode_command("kv.txn", 9, NOW_MS, b""), DELETE])
    assert machine.applied_index() == 2


@pytest.mark.parametrize("payload", [write(b"k"), PUT], ids=["write", "transaction"])
@pytest.mark.parametrize("row", [OLD_ROW[:20], b"\x02" + OLD_ROW[1:], b""])
def test_a_row_of_an_unknown_format_is_never_replaced(payload: bytes, row: bytes) -> None:
    with pytest.raises(ValueError, match="stored row"):
        run([payload], LiveDictView({b"dk": row}))


def test_truncated_entries_and_overflowing_times_are_errors() -> None:
    whole = write(b"key", request_id="once")
    for payload in (*(whole[:end] for end in range(len(whole))), PUT[:-1], write(b"k", ttl_ms=(1 << 64) - NOW_MS)):
        with pytest.raises(ValueError, match="malformed"):
            run([payload])


class UnreadableView(LiveDictView):
    def multi_get(self, *_: object, **__: object) -> Any:
        raise StateCorrupt("unreadable")

    scan = multi_get


@pytest.mark.parametrize("payload", [write(b"k"), PUT, txn({"get": {"range_end": b""}})], ids=["write", "put", "range"])
def test_a_failed_read_is_raised(payload: bytes) -> None:
    with pytest.raises(StateCorrupt):
        run([payload], UnreadableView({}))


class LongRow(bytes):
    """Knows how many of its kind there have been at once."""

    alive = most = 0

    def __new__(cls, row: bytes) -> LongRow:
        LongRow.alive += 1
        LongRow.most = max(LongRow.most, LongRow.alive)
        return super().__new__(cls, row)

    def __del__(self) -> None:
        LongRow.alive -= 1


class LongRowsView(SimView):
    def multi_get(self, keys: Sequence[bytes]) -> list[bytes | None]:
        return [row and LongRow(row) for row in super().multi_get(keys)]


class LongRowsEngine(SimEngine):
    def view(self, space: str) -> SimView:
        return LongRowsView(self._space(space))


@pytest.mark.parametrize("kind", ["deletes", "refused puts", "transactions", "one transaction"])
def test_long_rows_are_never_all_in_memory(kind: str) -> None:
    row = encode_row(1, 1, 1, 0, bytes(1 << 20))
    keys = [b"%d" % number for number in range(200)]
    rows = [*SHARD, *((data_key(key), row) for key in keys)]
    machine = Machine.create(LongRowsEngine(), "g", new_registry(), members=MEMBERS, rows=rows)
    counts = [{"get": {"key": key, "count_only": True}} for key in keys]
    payloads, expected = {
        "deletes": ([write(key, delete=True) for key in keys], WriteKind.OK),
        "refused puts": (
            [write_payload(1, key, b"", False, 1, 0, 0, True, "") for key in keys],
            WriteKind.ALREADY_EXISTS,
        ),
        "transactions": ([txn(count) for count in counts], TxnKind.DONE),
        "one transaction": ([txn(*counts)], TxnKind.REFUSED),
    }[kind]
    LongRow.alive = LongRow.most = 0
    assert {result.kind for result in apply(machine, payloads)} == {expected}
    assert 0 < LongRow.most <= READ_BYTES_MAX // len(row) + 2 * READ_AT_ONCE


def test_results_of_writes_are_a_sequence() -> None:
    missed = WriteResult(WriteKind.NOT_FOUND, 7)
    for results in (WriteResults(range(5, 9), {}), WriteResults(range(5, 9), {2: missed})):
        assert (len(results), results[1].revision, results[-1].revision) == (4, 6, 8)
        assert [result.revision for result in results[1:3]] == [6, 7]
        assert [result.revision for result in results] == [5, 6, 7, 8]
        with pytest.raises(IndexError):
            results[4]
    assert results[2] is results[-2] is list(results)[2] is missed
