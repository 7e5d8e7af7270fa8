"""The term log of a shard that is the source of a mirror, and the command `kv.term@1`, which appends to it.

Like Kafka's leader epochs or PostgreSQL's timelines, it shows where a log may have branched. A cluster that restarts
from older disks begins a new term at a revision that it had used before. Term numbers repeat in that case, so the log
has the time at which each leader's process started instead. The gateway's `source_checks.py` reads it.

Invariant: the row does not change while a split is open, because the children inherit it.
"""

from __future__ import annotations

import struct
from typing import Final, NamedTuple

from flotta_replica.api import Command, Overlay
from flotta_replica.codec import command_encoder

from flotta_storage.core import keys
from flotta_storage.core.shard_state import read_state

TERM: Final = "kv.term"
TERM_VERSION: Final = 1
TERMS_MAX: Final = 128

_ARGS = struct.Struct(">QQ")
_RECORD = struct.Struct(">QQIIQ")
_encode = command_encoder(TERM, TERM_VERSION)


class TermRecord(NamedTuple):
    """The fields of `flotta.mirror.v1.Term`, which describes them."""

    first_revision: int
    leader_started_ms: int
    shard_index: int
    shard_count: int
    logged_revision: int


def term_payload(first_revision: int, leader_started_ms: int) -> bytes:
    """The entry has no stamp, so that a shard without a write still has no group time (`replicas/stamps.py`)."""
    return _encode(0, _ARGS.pack(first_revision, leader_started_ms))


def record_term(overlay: Overlay, command: Command) -> None:
    """Apply `kv.term@1`. A term that an earlier entry covers is not recorded again."""
    first_revision, leader_started_ms = _ARGS.unpack(command.args)
    state = read_state(overlay)
    row = overlay.get(keys.TERMS_KEY) or b""
    if state is None or overlay.get(keys.SPLIT_KEY) is not None or (row and first_revision <= logged_revision(row)):
        return
    record = _RECORD.pack(first_revision, leader_started_ms, state.shard_index, state.shard_count, command.revision)
    overlay.put(keys.TERMS_KEY, (row + record)[-TERMS_MAX * _RECORD.size :])


def logged_revision(row: bytes) -> int:
    """The log covers all terms that began before this revision."""
    return TermRecord(*_RECORD.unpack(row[-_RECORD.size :])).logged_revision


def decode_terms(row: bytes) -> list[TermRecord]:
    return [TermRecord(*fields) for fields in _RECORD.iter_unpack(row)]
