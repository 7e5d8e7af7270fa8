"""The native fast path of `kv.prepare`, `kv.decide` and `kv.finish`, for simple parts that succeed. A decide may have
queries. Pure.

Invariant: rows, notes and results are those of the commands in Python; a test compares both.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache
from typing import Any

from flotta_cluster.hashing import has_tags
from flotta_native import SimpleParts
from flotta_proto.flotta.cross_shard_pb2 import Verdict
from flotta_replica.api import BulkResult, Command, LiveView, Overlay

from flotta_storage.core import keys
from flotta_storage.core.index_catalog import IndexPhase, decode_catalog, encoder_of
from flotta_storage.core.noted_changes import NotedChange
from flotta_storage.core.shard_state import Stage, decode_state


def apply_part_runs(
    view: LiveView, kept: Mapping[bytes, bytes | None], payloads: Sequence[bytes], revision: int, now_ms: int
) -> BulkResult | None:
    """The bulk handler, for any mix of the three commands; see `flotta_replica.api.BulkHandler`."""
    old_ledger = kept[keys.LEDGER_KEY] or b""
    native = _native_for(kept[keys.SHARD_KEY], kept[keys.INDEXES_KEY])
    if native is None:
        return None
    applied = native.apply_run(payloads, revision, now_ms, old_ledger, view.multi_get, view.stream)
    if applied is None:
        return None
    puts, deletes, ledger, verdicts, changes, now_ms = applied
    results = [Verdict.FromString(verdict) if verdict else None for verdict in verdicts]
    notes = [NotedChange(changed_at, time_ms, rows, None, decision) for changed_at, time_ms, rows, decision in changes]
    if ledger == old_ledger:
        return BulkResult(puts, deletes, results, now_ms, notes=notes)
    puts.append((keys.LEDGER_KEY, ledger))
    return BulkResult(puts, deletes, results, now_ms, {keys.LEDGER_KEY: ledger}, notes)


def apply_parts(
    name: str, in_python: Callable[[Overlay, Command], Any], overlay: Overlay, commands: Sequence[Command]
) -> list[Any]:
    """Apply entries of the command `name` one by one, after `apply_part_runs` has declined their batch. `in_python`
    gets those that the native code declines again."""
    native = _native_for(overlay.get(keys.SHARD_KEY), overlay.get(keys.INDEXES_KEY))
    results = []
    for command in commands:
        applied = None
        if native is not None:
            ledger = overlay.get(keys.LEDGER_KEY) or b""
            applied = native.apply(
                name, command.args, command.revision, command.now_ms, ledger, overlay.peek_many, overlay.pass_over
            )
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
def _native_for(shard_record: bytes | None, catalog_row: bytes | None) -> SimpleParts | None:
    state = None if shard_record is None else decode_state(shard_record)
    if state is None or state.stage is not Stage.SERVES:
        return None
    complete = [index.spec for index in decode_catalog(catalog_row).indexes if index.phase is not IndexPhase.FILLING]
    return SimpleParts(
        state.shard_id,
        state.table,
        has_tags=has_tags(state.table),
        has_timed_ids=state.has_timed_ids,
        epoch=state.epoch,
        index=state.shard_index,
        count=state.shard_count,
        encoders={spec.id: encoder_of(spec) for spec in complete},
    )
