"""Finds writes that depend on a lost row: one that is corrupt in a shard's only replica.

Log entries take such a row for absent, so that a put can replace it. They cannot fail instead, because the replay after
a restart would then drop writes that were acknowledged before the corruption. So the leader reads the rows before it
proposes the write. It reads ranges only once the replica is known to be corrupt, since that doubles the work. Until
then, too, writes may bypass this check through a lane (`core/write_gate.py`).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from flotta_consensus.api import StateCorrupt
from flotta_proto.flotta.txn_pb2 import Txn
from flotta_replica.api import View

from flotta_storage.core import keys
from flotta_storage.core.txn_limits import RANGE_ROWS_MAX
from flotta_storage.replicas.replica_table import Replica


def is_lost(replica: Replica, key: bytes) -> bool:
    return _is_alone(replica) and not _are_readable(replica.machine.view(), [key], [])


def needs_lost_row(replica: Replica, txn: Txn) -> bool:
    if not _is_alone(replica):
        return False
    needed = list(_needed_rows(txn))
    single_keys = [key for key, end in needed if end is None]
    ranges = [(key, end) for key, end in needed if end is not None and replica.is_corrupt]
    return not _are_readable(replica.machine.view(), single_keys, ranges)


def _is_alone(replica: Replica) -> bool:
    return len(replica.machine.members().voters) == 1


def _needed_rows(txn: Txn) -> Iterator[tuple[bytes, bytes | None]]:
    """The keys and ranges on which the conditions or either branch depend. The end is None for a single key."""
    for compare in txn.compares:
        yield compare.key, compare.range_end if compare.HasField("range_end") else None
    for step in (*txn.success, *txn.failure):
        kind = step.WhichOneof("step") or "get"
        action = getattr(step, kind)
        if kind in ("get", "delete") and action.HasField("range_end"):
            yield action.key, action.range_end
        elif kind == "put_unless":
            yield action.unless_key, None
        elif kind not in ("put", "put_until", "delete") or action.previous:
            yield action.key, None


def _are_readable(view: View, single_keys: Sequence[bytes], ranges: Sequence[tuple[bytes, bytes]]) -> bool:
    try:
        for key in single_keys:  # one at a time, so that long rows do not stay in memory
            view.get(keys.data_key(key))
        for start, end in ranges:
            for _ in view.scan(*keys.data_bounds(start, end), limit=RANGE_ROWS_MAX):
                pass
    except StateCorrupt:
        return False
    return True
