"""At and past each limit of a transaction, the applier has the results and rows of the model."""

from __future__ import annotations

import pytest
from flotta_cluster.requests.txn_checks import STEPS_MAX
from flotta_proto.flotta.cross_shard_pb2 import Prepare, Verdict
from flotta_proto.flotta.txn_pb2 import CommitResponse, Txn
from flotta_storage.core.commands import new_shard_rows
from flotta_storage.core.keys import LEDGER_KEY, data_key, expiry_key
from flotta_storage.core.rows import HEADER_BYTES, encode_row
from flotta_storage.core.txn_limits import (
    ANSWER_BYTES_MAX,
    KEPT_ANSWER_BYTES_MAX,
    PASSED_MAX,
    RANGE_ROWS_MAX,
    READ_BYTES_MAX,
    REWRITTEN_BYTES_MAX,
    StepFailure,
)
from flotta_storage.cross_shard.part_commands import PARTS_BYTES_MAX, PARTS_MAX, prepare_payloads
from flotta_storage.txns.txn_command import TxnKind

from tests.harness.storage.log_entries import txn_payload
from tests.harness.storage.model.shard_pair import ShardPair

NOW_MS = 1_700_000_000_000
MIB = 1 << 20
SHARD = new_shard_rows("t1-0", "t1", 0, 1)


def key_of(number: int) -> bytes:
    return b"%05d" % number


def values_of(size: int, overhead: int) -> dict[bytes, bytes]:
    """Values that come to `size` bytes, if each counts `overhead` more."""
    count, rest = divmod(size, MIB)
    values = dict.fromkeys(map(key_of, range(count)), bytes(MIB - overhead))
    return values | {key_of(0): bytes(MIB - overhead + rest)}


def reading_bytes(size: int) -> tuple[dict[bytes, bytes], list[dict]]:
    values = values_of(size, HEADER_BYTES)
    return values, [{"put": {"key": key}} for key in values]


def rewriting_bytes(size: int) -> tuple[dict[bytes, bytes], list[dict]]:
    values = values_of(size, 0)
    return values, [{"touch": {"key": key, "ttl_ms": 5}} for key in values]


def answering_bytes(size: int) -> tuple[dict[bytes, bytes], list[dict]]:
    return values_of(size, len(key_of(0))), [{"delete": {"range_end": b"", "previous": True}}]


def reading_rows(count: int) -> tuple[dict[bytes, bytes], list[dict]]:
    return dict.fromkeys(map(key_of, range(count)), b""), [{"get": {"range_end": b"", "count_only": True}}]


def passing_rows(count: int) -> tuple[dict[bytes, bytes], list[dict]]:
    """One range after the first puts, and a hundred after all 490."""
    puts = [{"put": {"key": key_of(number)}} for number in range(490)]
    get = {"get": {"key": b"a", "range_end": b"b"}}
    rounds, rest = divmod(count, len(puts))
    return {}, [*puts[:rest], get, *puts[rest:], *[get] * rounds]


@pytest.mark.parametrize(
    ("make", "limit", "request_id", "failure"),
    [
        (reading_bytes, READ_BYTES_MAX, "", StepFailure.TOO_MUCH_READ),
        (rewriting_bytes, REWRITTEN_BYTES_MAX, "", StepFailure.TOO_MUCH_READ),
        (reading_rows, RANGE_ROWS_MAX, "", StepFailure.TOO_MUCH_READ),
        (passing_rows, PASSED_MAX, "", StepFailure.TOO_MUCH_READ),
        (answering_bytes, ANSWER_BYTES_MAX, "", StepFailure.ANSWER_TOO_LARGE),
        (answering_bytes, KEPT_ANSWER_BYTES_MAX, "id", StepFailure.ANSWER_TOO_LARGE),
    ],
)
@pytest.mark.parametrize("excess", [0, 1])
def test_limits_are_exact(make, limit: int, request_id: str, failure: StepFailure, excess: int) -> None:
    values, steps = make(limit + excess)
    pair = ShardPair([*SHARD, *((data_key(key), encode_row(1, 1, 1, 0, value)) for key, value in values.items())])
    (outcome,) = pair.apply(txn_payload(NOW_MS, 1, b"k", request_id, Txn(success=steps).SerializeToString()))
    assert outcome.kind is (TxnKind.REFUSED if excess else TxnKind.DONE)
    assert not excess or outcome.encoded == bytes([failure])


def test_the_longest_transaction() -> None:
    txn = Txn(success=[{"add": {"key": key_of(number // 2), "number": 1}} for number in range(STEPS_MAX)])
    (outcome,) = ShardPair(SHARD).apply(txn_payload(NOW_MS, 1, b"k", "", txn.SerializeToString()))
    assert [result.number for result in CommitResponse.FromString(outcome.encoded).results] == [1, 2] * (STEPS_MAX // 2)


def test_a_replaced_write_deletes_the_expiry_key_that_a_clear_has_left() -> None:
    stale = expiry_key(NOW_MS + 5, b"k")
    pair = ShardPair([*SHARD, (stale, b"")])
    txn = Txn(success=[{"put": {"key": b"k", "ttl_ms": 5}}, {"put": {"key": b"k"}}])
    pair.apply(txn_payload(NOW_MS, 1, b"k", "", txn.SerializeToString()))
    assert pair.applier.view().get(stale) is None


@pytest.mark.parametrize(
    ("sizes", "is_full"),
    [
        ([1] * (PARTS_MAX - 1), False),
        ([1] * PARTS_MAX, True),
        ([PARTS_BYTES_MAX - 2, 1], False),
        ([PARTS_BYTES_MAX - 1, 1], True),
    ],
)
def test_a_full_ledger_takes_no_part(sizes: list[int], is_full: bool) -> None:
    ledger = bytes(24) + b"".join(bytes(24) + size.to_bytes(4) + b"\0" for size in sizes)
    prepare = Prepare(attempt={"id": b"a" * 16}, group=7, epoch=1, txn={"success": [{"put": {"key": b"k"}}]})
    (verdict,) = ShardPair([*SHARD, (LEDGER_KEY, ledger)]).apply(
        prepare_payloads[4](NOW_MS, prepare.SerializeToString())
    )
    assert (verdict.kind, verdict.is_held) == (Verdict.STALE if is_full else Verdict.PREPARED, is_full)
