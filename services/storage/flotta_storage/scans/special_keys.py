"""The keys of a shard that a count has to treat specially. With them, it needs to read no rows. Pure."""

from __future__ import annotations

from itertools import islice
from typing import Final, NamedTuple

from flotta_replica.merged_keys import KeyRanges

from flotta_storage.core import keys
from flotta_storage.replicas.read_gate import ShardView

SPECIAL_KEYS_MAX: Final = 2_048  # of each kind, in all shards of a chunk; they are listed in one step


class SpecialKeys(NamedTuple):
    """The expired and the locked keys of a shard, which a count has to treat specially."""

    expired_ms: dict[bytes, int]  # by key, of the rows that have expired by group time or by the clock
    locked: set[bytes]


def list_special_keys(view: ShardView, limit: int, *, lists_locks: bool) -> SpecialKeys | None:
    """The special keys of a view that has all rows. None if the shard has `limit` of a kind, or only its rows show
    which have expired."""
    expiries = []
    if view.may_have_expired_rows():
        expiries = _first_keys(view, *keys.expiry_bounds(max(view.group_ms, view.wall_ms())), limit)
    if len(expiries) == limit:
        return None
    if expiries and view.rows.get(keys.CLEARED_KEY) is not None:
        return None  # the expiry index may still list an earlier row with the same key
    locked = set[bytes]()
    if lists_locks and view.checks_locks:
        locks = _first_keys(view, keys.LOCK_PREFIX, keys.LOCK_END, limit)
        if len(locks) == limit:
            return None
        user_keys = [key.removeprefix(keys.LOCK_PREFIX) for key in locks]
        locked = {key for key, vote in zip(user_keys, view.writers_of(user_keys), strict=True) if vote}
    return SpecialKeys({key: expire_ms for expire_ms, key in map(keys.split_expiry_key, expiries)}, locked)


def _first_keys(view: ShardView, low: bytes, high: bytes | None, limit: int) -> list[bytes]:
    return [key for key, _ in islice(view.rows.stream_ranges(KeyRanges(b"", [b""], low, high or b"")), limit)]
