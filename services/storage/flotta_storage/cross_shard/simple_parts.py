"""The native fast path of `kv.prepare`, `kv.decide` and `kv.finish`, for simple parts that succeed. Pure.

Invariant: rows, notes and results are those of the commands in Python; a test compares both.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import Any

from flotta_cluster.hashing import has_tags
from flotta_native import SimpleParts
from flotta_proto.flotta.cross_shard_pb2 import Verdict
from flotta_replica.api import Command, Overlay

from flotta_storage.core import keys
from flotta_storage.core.noted_changes import NotedChange
from flotta_storage.core.shard_state import Stage, decode_state


def apply_parts(
    name: str, in_python: Callable[[Overlay, Command], Any], overlay: Overlay, commands: Sequence[Command]
) -> list[Any]:
    """Apply a run of the command `name`. `in_python` gets the entries that the native code declines."""
    native = _native_for(overlay.get(keys.SHARD_KEY))
    results = []
    for command in commands:
        applied = None
        if native is not None and (ledger := overlay.get(keys.LEDGER_KEY)):
            applied = native.apply(name, command.args, command.revision, command.now_ms, ledger, overlay.peek_many)
        if applied is None:
            results.append(in_python(overlay, command))
            continue
        verdict, rows, decision, others = applied
        overlay.write(dict(others + rows))
        if rows:
            overlay.note(NotedChange(command.revision, command.now_ms, rows, None, decision))
        results.append(Verdict.FromString(verdict) if verdict else None)
    return results


@lru_cache(maxsize=1024)
def _native_for(shard_record: bytes | None) -> SimpleParts | None:
    state = None if shard_record is None else decode_state(shard_record)
    if state is None or state.stage is not Stage.SERVES or not (state.has_ledger and state.has_timed_ids):
        return None
    table = state.table
    return SimpleParts(state.shard_id, table, has_tags(table), state.epoch, state.shard_index, state.shard_count)
