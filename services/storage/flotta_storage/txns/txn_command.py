"""The log entries and outcomes of `kv.txn`, which `native/src/kv/apply/txn.rs` applies. Pure.

The entry has the bytes of a `flotta.txn.v1.Txn`. A transaction that cannot be done (a value is not a number, or there
are too many rows, or the answer is too large) changes nothing, and its outcome says why. While its request id is on
record, retries get the first outcome, as for `kv.write` (`core/dedup.py`).

Invariant: the codes below never change, because request ids are recorded with them.
"""

from __future__ import annotations

import enum
import struct
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from flotta_cluster.hashing import is_within_one_tag
from flotta_cluster.requests.txn_checks import key_ranges, point_keys
from flotta_proto.flotta.txn_pb2 import Txn
from flotta_replica.api import Overlay, Row
from flotta_replica.codec import encode_value
from flotta_replica.dedup import FINGERPRINT_BYTES

from flotta_storage.core import keys
from flotta_storage.core.shard_state import ShardState

TXN: Final = "kv.txn"
_HEADER = struct.Struct(">BQHH")  # flags, epoch, bytes of the key, bytes of the request id
_AGAIN = 1  # flag of calls that earlier releases logged: if the compares fail, the leader runs the function again
_OUTCOME = struct.Struct(">BQ")


class TxnKind(enum.IntEnum):
    """How a transaction ended. Everything but DONE changed nothing."""

    DONE = 1
    SHARD_MOVED = 2
    DEDUP_CONFLICT = 3  # another payload under the same request id
    DEDUP_UNTIMELY = 4  # the request id's own time is too far from the shard's for exactly-once to be certain
    REFUSED = 5  # it cannot be done on these rows; `encoded` says why
    SPREAD = 6  # the shard does not own all of its keys
    LOCKED = 7  # by a transaction across shards; the request id is not recorded


@dataclass(slots=True)
class TxnOutcome:
    """The result of applying a transaction.

    `encoded`: part of a `CommitResponse` if the transaction is DONE, and a `StepFailure` and its key if REFUSED.
    """

    kind: TxnKind
    revision: int
    encoded: bytes = b""
    duplicate: bool = False
    vote: int = 0  # of the part that has LOCKED a unique value


@dataclass(frozen=True, slots=True)
class LoggedTxn:
    """A transaction as the shard's log has it.

    The transaction was routed by its `key`. Key and request id together identify its retries.
    """

    epoch: int
    key: bytes
    request_id: bytes
    fingerprint: bytes
    txn: Txn
    again: bool


def decode_txn(args: bytes) -> LoggedTxn:
    flags, epoch, key_bytes, request_bytes = _HEADER.unpack_from(args)
    key_end = _HEADER.size + key_bytes
    request_end = key_end + request_bytes
    mark_end = request_end + (FINGERPRINT_BYTES if request_bytes else 0)
    txn = args[mark_end:]
    key = args[_HEADER.size : key_end]
    request_id = args[key_end:request_end]
    return LoggedTxn(epoch, key, request_id, args[request_end:mark_end], Txn.FromString(txn), flags & _AGAIN != 0)


def history_rows(revision: int, stored_keys: Sequence[bytes]) -> list[Row]:
    """A note for each key, in the history of a merge's source. The notes are separate, because a page of the history
    has whole notes, and the rows may be long."""
    prefix = keys.change_key(revision)
    numbered = enumerate(filter(None, stored_keys))
    return [(prefix + number.to_bytes(4, "big"), encode_value([key, b""])) for number, key in numbered]


def add_to_history(overlay: Overlay, revision: int, stored_keys: Sequence[bytes]) -> None:
    overlay.write(history_rows(revision, stored_keys))


def kept_outcome(outcome: TxnOutcome) -> bytes:
    return _OUTCOME.pack(outcome.kind, outcome.revision) + outcome.encoded


def recorded_outcome(kept: bytes) -> TxnOutcome:
    kind, revision = _OUTCOME.unpack_from(kept)
    return TxnOutcome(TxnKind(kind), revision, kept[_OUTCOME.size :], True)


def owns_all(state: ShardState, txn: Txn) -> bool:
    """Whether the shard owns all keys of a transaction."""
    if state.shard_count == 1:
        return True
    return owns_ranges(state, list(key_ranges(txn))) and all(state.own(list(point_keys(txn))))


def owns_ranges(state: ShardState, ranges: Sequence[tuple[bytes, bytes]]) -> bool:
    """A range has keys of all shards, unless all of them have one tag."""
    if state.shard_count == 1 or not ranges:
        return True
    if not state.has_tags or not all(is_within_one_tag(low, high) for low, high in ranges):
        return False
    return all(state.own([low for low, _ in ranges]))
