"""Finds writes that depend on a lost row: one that is corrupt in a shard's only replica.

Log entries take such a row for absent, so that a put can replace it. They cannot fail instead, because the replay after
a restart would then drop writes that were acknowledged before the corruption. So the leader reads the rows before it
proposes the write. It does that only once the replica is known to be corrupt, since it doubles the reads.
"""

from __future__ import annotations

from collections.abc import Iterator

from flotta_consensus.api import StateCorrupt
from flotta_proto.flotta.txn_pb2 import Txn
from flotta_replica.api import View

from flotta_storage.core import keys
from flotta_storage.core.txn_limits import RANGE_ROWS_MAX
from flotta_storage.replicas.replica_table import Replica


def is_lost(replica: Replica, key: bytes) -> bool:
    return _has_lost_rows(replica) and not _is_readable(replica.machine.view(), key, None)


def needs_lost_row(replica: Replica, txn: Txn) -> bool:
    if not _has_lost_rows(replica):
        return False
    view = replica.machine.view()
    return not all(_is_readable(view, key, end) for key, end in _needed_rows(txn))


def _has_lost_rows(replica: Replica) -> bool:
    return replica.is_corrupt and len(replica.machine.members().voters) == 1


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
        elif kind not in ("put", "delete") or action.previous:
            yield action.key, None


def _is_readable(view: View, key: bytes, end: bytes | None) -> bool:
    try:
        if end is None:
            view.get(keys.data_key(key))
        else:
            for _ in view.scan(*keys.data_bounds(key, end), limit=RANGE_ROWS_MAX):
                pass
    except StateCorrupt:
        return False
    return True
