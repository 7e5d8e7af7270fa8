"""The commands `kv.decide` and `kv.fence` of the home, the shard that decides a transaction. Pure.

`native/src/kv/apply/home.rs` applies decides.
"""

from __future__ import annotations

from typing import Final

from flotta_proto.flotta.cross_shard_pb2 import Decision, Fence
from flotta_replica.api import Command, Overlay
from flotta_replica.codec import command_encoder

from flotta_storage.core import keys
from flotta_storage.core.ledger import read_ledger, write_ledger
from flotta_storage.core.shard_state import read_state
from flotta_storage.cross_shard.part_commands import (
    VERSION,
    VERSIONS,
)

DECIDE: Final = "kv.decide"
FENCE: Final = "kv.fence"

decide_payloads: Final = {version: command_encoder(DECIDE, version) for version in VERSIONS}
fence_payload: Final = command_encoder(FENCE, VERSION)


def fence(overlay: Overlay, command: Command) -> list[Decision]:
    """Fence undecided attempts so that they can never commit, and forget finished ones (`kv.fence@1`).

    Returns the decisions of the attempts that have one.
    """
    asked = Fence.FromString(command.args)
    state = read_state(overlay)
    before = read_ledger(overlay)
    ledger = before
    decisions = []
    for attempt in asked.attempts:
        row = overlay.get(keys.DECISION_PREFIX + attempt.id)
        if row is None:
            ledger = ledger._replace(fence=max(ledger.fence, attempt.fence + 1))
        else:
            decisions.append(Decision.FromString(row))
    row_keys = [keys.DECISION_PREFIX + attempt_id for attempt_id in dict.fromkeys(asked.forget)]
    stored = [key for key, row in zip(row_keys, overlay.multi_get(row_keys), strict=True) if row is not None]
    overlay.write((), stored)
    ledger = ledger._replace(decisions=ledger.decisions - len(stored))
    if state is not None and ledger != before:
        write_ledger(overlay, state, ledger)
    return decisions
