"""The command `kv.term@1`, with which leaders of releases up to 0.9.0 record when their process started. Pure.

Later releases only apply it, so that all replicas of a shard stay equal. They use `core/named_terms.py`.
"""

from __future__ import annotations

import struct
from typing import Final

from flotta_replica.api import Command, Overlay

from flotta_storage.core import keys
from flotta_storage.core.shard_state import read_state

TERMS_MAX: Final = 128

_ARGS = struct.Struct(">QQ")
_RECORD = struct.Struct(">QQIIQ")  # a `flotta.mirror.v1.Term`


def record_term(overlay: Overlay, command: Command) -> None:
    """Apply `kv.term@1`. A term that an earlier entry covers is not recorded again."""
    first_revision, leader_started_ms = _ARGS.unpack(command.args)
    state = read_state(overlay)
    row = overlay.get(keys.TERMS_KEY) or b""
    if state is None or overlay.get(keys.SPLIT_KEY) is not None or (row and first_revision <= _logged_revision(row)):
        return
    record = _RECORD.pack(first_revision, leader_started_ms, state.shard_index, state.shard_count, command.revision)
    overlay.put(keys.TERMS_KEY, (row + record)[-TERMS_MAX * _RECORD.size :])


def _logged_revision(row: bytes) -> int:
    *_, logged_revision = _RECORD.unpack(row[-_RECORD.size :])
    return int(logged_revision)
