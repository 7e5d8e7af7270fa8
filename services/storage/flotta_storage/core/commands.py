"""The first rows of a shard, and what a change of members does to them. Pure."""

from __future__ import annotations

from dataclasses import replace

from flotta_consensus.api import Members
from flotta_replica.api import Overlay

from flotta_storage.core import keys
from flotta_storage.core.shard_state import after_conf, encode_state, new_shard_state, read_state


def new_shard_rows(
    shard_id: str,
    table: str,
    shard_index: int,
    shard_count: int,
    *,
    has_timed_ids: bool = False,
    has_indexes: bool = False,
) -> list[tuple[bytes, bytes]]:
    """The rows that every first voter of a shard begins with."""
    state = new_shard_state(shard_id, table, shard_index, shard_count)
    return [(keys.SHARD_KEY, encode_state(replace(state, has_timed_ids=has_timed_ids, has_indexes=has_indexes)))]


def apply_members(overlay: Overlay, index: int, before: Members, after: Members) -> None:
    state = read_state(overlay)
    if state is not None:
        overlay.put(keys.SHARD_KEY, encode_state(after_conf(state, index, before, after)))
