"""The log entries of `kv.take@1`, which move markers of one queue, and grant jobs to consumers. Pure.

The leader chooses the moves (`take_plan.py`, `take_moves.py`), and `native/src/kv/apply/take.rs` applies them.
"""

from __future__ import annotations

from typing import Final

from flotta_proto.flotta.take_entry_pb2 import MarkerMove, TakeEntry
from flotta_replica.codec import command_encoder
from flotta_replica.dedup import fingerprint

from flotta_storage.core.locking.key_locks import Footprint

TAKE: Final = "kv.take"
TAKE_FINGERPRINT: Final = fingerprint(b"take")  # the key of the record names the queue and the consumer
_encode = command_encoder(TAKE, 1)


def take_payload(stamp_ms: int, entry: TakeEntry) -> bytes:
    return _encode(stamp_ms, entry.SerializeToString())


def move_footprint(move: MarkerMove) -> Footprint:
    written = (move.source, move.target, move.dedup_to_free, move.pointer)
    return Footprint([move.must_be_absent] if move.must_be_absent else [], list(filter(None, written)))
