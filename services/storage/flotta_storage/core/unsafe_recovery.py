"""The log entries that the survivor of an unsafe recovery writes first.

Invariants: no revision that the lost voters may have assigned is reused, and no epoch that the shard map has had. The
entry for the epoch has the epoch itself, not a difference, so it may be repeated.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final

from flotta_replica.api import Command, Overlay
from flotta_replica.codec import command_encoder
from flotta_replica.registry import raise_revisions

from flotta_storage.core import keys
from flotta_storage.core.noted_changes import HistoryBegins
from flotta_storage.core.shard_state import ShardState, encode_state, read_state

RECOVERY: Final = "shard.takeover"
RECOVERY_VERSION: Final = 1
REVISIONS_SKIPPED: Final = 1 << 32  # no log ever got so far ahead of another

_EPOCH = struct.Struct(">Q")
_encode = command_encoder(RECOVERY, RECOVERY_VERSION)


def recovery_payloads(state: ShardState, epoch_min: int) -> tuple[bytes, ...]:
    """The entries for a replica with this record. The new membership, which comes before them, raises the epoch by one.
    An earlier change of members that was delivered, but not applied yet, may raise it once more."""
    return raise_revisions(REVISIONS_SKIPPED), epoch_payload(max(state.epoch + 2, epoch_min))


def epoch_payload(epoch: int) -> bytes:
    """The entry that gives a shard this epoch, even if its own is greater. A new shard needs it, too, if an earlier
    shard had its name."""
    return _encode(0, _EPOCH.pack(epoch))


def apply_recoveries(overlay: Overlay, commands: Sequence[Command]) -> list[Any]:
    """A run of `shard.takeover@1`."""
    for command in commands:
        state = read_state(overlay)
        if state is not None:
            (epoch,) = _EPOCH.unpack(command.args)
            overlay.put(keys.SHARD_KEY, encode_state(replace(state, epoch=epoch)))
            overlay.note(HistoryBegins(command.revision))  # the lost voters may have sent watchers other changes
    return [None] * len(commands)
