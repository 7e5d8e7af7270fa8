"""Reads the rows of many keys at once. Pure."""

from __future__ import annotations

import enum
from collections.abc import Sequence

from flotta_native import RequestRules
from flotta_replica.api import View

from flotta_storage.core import keys
from flotta_storage.core.dedup import next_out_of_window_ms
from flotta_storage.core.resharding.open_splits import held_since_ms
from flotta_storage.core.shard_state import ShardState


class Miss(enum.Enum):
    """Why a read gets no row. OVERDUE: the row has expired by the clocks, but not by group time."""

    ABSENT = 1
    MOVED = 2
    OVERDUE = 3


def read_many(
    view: View, wanted: Sequence[bytes], group_time_ms: int, wall_ms: int = 0, owner: ShardState | None = None
) -> list[bytes | Miss]:
    """The stored row or a Miss for each key. `owner`: for a reader that knows no epoch, the shard's record in the view.

    Group time alone decides what is absent. Rows that have expired only by `wall_ms` are OVERDUE.
    """
    results: list[bytes | Miss] = []
    for key, row in zip(wanted, view.multi_get([keys.data_key(key) for key in wanted]), strict=True):
        if owner is not None and not owner.owns(key):
            results.append(Miss.MOVED)
        elif row is None:
            results.append(Miss.ABSENT)
        else:
            results.append(_living(row, group_time_ms, wall_ms))
    return results


def _living(row: bytes, group_time_ms: int, wall_ms: int) -> bytes | Miss:
    is_visible = RequestRules.is_visible(row, group_time_ms, wall_ms)
    if is_visible is None:
        return Miss.OVERDUE
    return row if is_visible else Miss.ABSENT


def next_expiries_ms(view: View) -> tuple[int | None, int | None]:
    """When the first row expires, and when the first request id leaves its window; None: there is none."""
    rows = [keys.split_expiry_key(key)[0] for key, _ in view.scan(keys.EXPIRY_PREFIX, keys.EXPIRY_END, limit=1)]
    return min(rows, default=None), next_out_of_window_ms(view, held_since_ms(view))
