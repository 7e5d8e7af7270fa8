"""`kv.take@1`."""

from __future__ import annotations

from collections.abc import Sequence

from flotta_proto.flotta.take_entry_pb2 import MarkerMove, TakeEntry
from flotta_replica.api import Command, Overlay
from flotta_replica.dedup import row_key
from flotta_storage.core.keys import data_key
from flotta_storage.core.ledger import read_ledger
from flotta_storage.core.locking.key_locks import Footprint, blocker
from flotta_storage.core.rows import encode_row, header_of, value_of
from flotta_storage.core.shard_state import read_state
from flotta_storage.queues.take_command import TAKE_FINGERPRINT, move_footprint
from flotta_storage.txns.txn_command import TxnKind, TxnOutcome, kept_outcome

from tests.harness.storage.model.parts import store
from tests.harness.storage.model.request_ids import ShardIds
from tests.harness.storage.model.txns import earlier_outcome


def apply_take(overlay: Overlay, command: Command) -> list[TxnOutcome | None]:
    """An outcome for each grant. DONE has the ids of its jobs, and their token as its revision. None: it won none."""
    entry = TakeEntry.FromString(command.args)
    state = read_state(overlay)
    grants = [(grant.lease, grant.request_id, grant.moves) for grant in entry.grants]
    if state is None or not state.owns(entry.prefix):
        return [TxnOutcome(TxnKind.SHARD_MOVED, command.revision) for _ in grants]
    rows = _MovedRows(overlay, command)
    for move in entry.upkeep:
        rows.move(move)
    guards = [request_id and row_key(state.table.encode(), lease, request_id) for lease, request_id, _ in grants]
    ids = ShardIds(overlay, state, list(filter(None, guards)), command.now_ms)
    outcomes = list[TxnOutcome | None]()
    recorded = list[bytes]()
    for (lease, request_id, moves), guard in zip(grants, guards, strict=True):
        outcome = earlier_outcome(ids, guard, TAKE_FINGERPRINT, request_id, command) if guard else None
        if outcome is None and (job_ids := rows.grant(lease, moves)):
            outcome = TxnOutcome(TxnKind.DONE, command.revision, job_ids)
            if guard:
                ids.record(guard, TAKE_FINGERPRINT, kept_outcome(outcome), command.now_ms)
                recorded.append(guard)
        outcomes.append(outcome)
    store(overlay, command, state, rows.changes(), b"", *recorded)
    return outcomes


class _MovedRows:
    """The rows of a queue with the moves so far."""

    def __init__(self, overlay: Overlay, command: Command) -> None:
        self._overlay = overlay
        self._revision = command.revision
        self._now_ms = command.now_ms
        self._ledger = read_ledger(overlay)
        self._written: dict[bytes, bytes | None] = {}
        self._stored: set[bytes] = set()  # keys that are known to have had a row

    def grant(self, lease: bytes, moves: Sequence[MarkerMove]) -> bytes:
        if self._live(lease) is None or blocker(self._overlay, self._ledger, Footprint([lease]), self._now_ms):
            return b""
        return b"".join([move.job_id for move in moves if self.move(move)])

    def move(self, move: MarkerMove) -> bool:
        source = self._live(move.source)
        now_ms = self._now_ms
        if source is None or header_of(source).version != (move.version or self._revision):
            return False
        if move.must_be_absent and self._live(move.must_be_absent) is not None:
            return False
        if self._ledger.parts and blocker(self._overlay, self._ledger, move_footprint(move), now_ms):
            return False
        self._written[move.source] = None
        self._written[move.target] = self._new_row(move.marker)
        if move.pointer:
            self._written[move.pointer] = self._new_row(move.target) if move.sets_pointer else None
        dedup = self._live(move.dedup_to_free) if move.dedup_to_free else None
        if dedup is not None and value_of(dedup) == move.job_id and not header_of(dedup).expire_ms:
            self._written[move.dedup_to_free] = None
        return True

    def changes(self) -> list[tuple[bytes, bytes | None]]:
        """Without deletions of absent rows, which watchers must not see."""
        return [
            (data_key(key), row)
            for key, row in self._written.items()
            if row is not None or key in self._stored or self._overlay.peek(data_key(key)) is not None
        ]

    def _new_row(self, value: bytes) -> bytes:
        return encode_row(self._revision, self._now_ms, self._now_ms, 0, value)

    def _live(self, key: bytes) -> bytes | None:
        if key in self._written:
            return self._written[key]
        row = self._overlay.peek(data_key(key))
        if row is None:
            return None
        self._stored.add(key)
        return None if header_of(row).expired(self._now_ms) else row
