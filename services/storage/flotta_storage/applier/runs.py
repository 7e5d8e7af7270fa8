"""Applies a run of entries with the applier, and adds index entries and the history of a merge. Pure.

Unique and strict indexes and the locks of queries judge each entry by the rows that it has produced. So where one of
them may object, a run has a single entry, and a refusal replaces its writes.

Invariant: rows and results do not depend on where runs end.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import lru_cache
from itertools import takewhile
from typing import Any, Final, cast

from flotta_native import AppliedRun, Applier
from flotta_proto.flotta.cross_shard_pb2 import Decide, Verdict
from flotta_replica.api import BulkResult, Command, LiveView, View
from flotta_replica.codec import NAME_AT, encode_value, wire_of
from flotta_replica.dedup import row_key
from flotta_replica.engine.read_errors import CorruptView
from flotta_replica.overlay import Layer

from flotta_storage.applier.host import KeptRows, LiveHost, ShardHost
from flotta_storage.core import keys
from flotta_storage.core.index_catalog import IndexCatalog, decode_catalog
from flotta_storage.core.ledger import decode_ledger
from flotta_storage.core.noted_changes import NotedChange
from flotta_storage.core.shard_state import ShardState, Stage, applier_of, decode_state, encode_state
from flotta_storage.core.write_runs import WriteResults
from flotta_storage.core.writes import EXTENDED_WRITE, WRITE, WriteKind, WriteResult, decode_write
from flotta_storage.cross_shard.home_commands import DECIDE
from flotta_storage.cross_shard.part_commands import FINISH
from flotta_storage.indexes.maintenance import IndexedWrites, entry_writes, first_obstacle
from flotta_storage.indexes.refusals import REFUSALS
from flotta_storage.indexes.run_checks import all_fit, passes_unique, replaced_rows
from flotta_storage.txns.rows_host import OutcomeFields, txn_outcome
from flotta_storage.txns.txn_command import history_rows

_WITHOUT_STATE: Final = ShardState("", "", 0, 0, 1, 0, Stage.SEALED)  # such a replica owns no keys
_VERSION_BYTES: Final = 8


def apply_run(view: View, kept: KeptRows, payloads: Sequence[bytes], revision: int, now_ms: int) -> BulkResult:
    """The bulk handler; see `flotta_replica.api.BulkHandler`."""
    if isinstance(view, CorruptView):
        payloads = payloads[:1]  # a longer run omits the tombstones of rows that it has found absent
    catalog_row = kept[keys.INDEXES_KEY]
    if catalog_row is None:
        return _apply(view, kept, payloads, revision, now_ms)
    catalog = decode_catalog(catalog_row)
    has_range_locks = any(part.has_ranges for part in decode_ledger(kept[keys.LEDGER_KEY]).parts)
    is_checked_alone = has_range_locks or isinstance(view, CorruptView)
    if is_checked_alone or (catalog.unique and (_name_of(payloads[0]) != WRITE or _is_extended_write(payloads[0]))):
        if unchecked := list(takewhile(_needs_no_check, payloads)):
            made = _apply(view, kept, unchecked, revision, now_ms)
            _add_index_entries(view, catalog, made, _indexed_writes(catalog, made))
            return made
        payloads = payloads[:1]
    made = _apply(view, kept, payloads, revision, now_ms)
    written = _indexed_writes(catalog, made)
    if is_checked_alone or not _cannot_object(cast(LiveView, view), kept, catalog, payloads, made, written):
        if len(made.results) > 1:
            made = _apply(view, kept, payloads[:1], revision, now_ms)
            written = _indexed_writes(catalog, made)
        if (refused := _refusal(view, kept, payloads[0], revision, made)) is not None:
            return refused
    _add_index_entries(view, catalog, made, written)
    return made


@lru_cache(maxsize=1024)
def _shard_of(record: bytes | None) -> tuple[ShardState, Applier]:
    state = _WITHOUT_STATE if record is None else decode_state(record)
    return state, applier_of(state)


def _apply(view: View, kept: KeptRows, payloads: Sequence[bytes], revision: int, now_ms: int) -> BulkResult:
    """The outcome of a run, if no index objects."""
    state, applier = _shard_of(kept[keys.SHARD_KEY])
    host = ShardHost(view, state, kept) if isinstance(view, CorruptView) else LiveHost(view, state, kept)
    run = applier.apply(host, payloads, kept[keys.LEDGER_KEY], revision, now_ms)
    if run.created_ms:
        return _result_of_writes(state, run, payloads, revision)
    puts = run.puts
    for changed_at, stored_keys in run.touched:
        puts += history_rows(changed_at, stored_keys)
    kept_rows = None
    if (ledger := run.ledger) is not None:
        kept_rows = {keys.LEDGER_KEY: ledger}
        if not state.has_ledger and state is not _WITHOUT_STATE:
            kept_rows[keys.SHARD_KEY] = encode_state(replace(state, has_ledger=True))
        puts += kept_rows.items()
    answers = run.answers
    results = [_result_of(answers.get(position), payloads[position]) for position in range(run.count)]
    return BulkResult(puts, run.deletes, results, run.now_ms, kept_rows, [NotedChange(*note) for note in run.changes])


def _result_of(answer: OutcomeFields | bytes | list[OutcomeFields | None] | None, payload: bytes) -> Any:
    if isinstance(answer, tuple):
        return _write_result(answer) if _is_extended_write(payload) else txn_outcome(answer)
    if isinstance(answer, bytes):
        return Verdict.FromString(answer)
    if isinstance(answer, list):
        return [None if grant is None else txn_outcome(grant) for grant in answer]
    return None


def _write_result(answer: OutcomeFields) -> WriteResult:
    kind, decided_at, encoded, is_duplicate = answer
    version = int.from_bytes(encoded[:_VERSION_BYTES], "big")
    return WriteResult(WriteKind(kind), decided_at, version, is_duplicate, encoded[_VERSION_BYTES:])


def _result_of_writes(state: ShardState, run: AppliedRun, payloads: Sequence[bytes], revision: int) -> BulkResult:
    others = {position: _write_result(cast(OutcomeFields, answer)) for position, answer in run.answers.items()}
    results = WriteResults(range(revision, revision + run.count), others, run.created_ms)
    puts = run.puts
    if state.stage is Stage.SOURCE:
        for position, result in enumerate(results):
            if note := _merge_note(state, payloads[position], result):
                puts.append((keys.change_key(revision + position), note))
    return BulkResult(puts, run.deletes, results, run.now_ms)


def _merge_note(state: ShardState, payload: bytes, result: WriteResult) -> bytes | None:
    """The rows that a write may have changed, that of its request id included, for the target of a merge."""
    if result.duplicate or result.kind in (WriteKind.SHARD_MOVED, WriteKind.LOCKED):
        return None
    write = decode_write(_arguments_of(payload))
    if result.kind is not WriteKind.OK and not write.request_id:
        return None
    guard = row_key(state.table.encode(), write.key, write.request_id) if write.request_id else b""
    return encode_value([keys.data_key(write.key), guard])


def _indexed_writes(catalog: IndexCatalog, made: BulkResult) -> IndexedWrites:
    return IndexedWrites.of(catalog, dict.fromkeys(made.deletes) | dict(made.puts))


def _cannot_object(
    view: LiveView,
    kept: KeptRows,
    catalog: IndexCatalog,
    payloads: Sequence[bytes],
    made: BulkResult,
    written: IndexedWrites,
) -> bool:
    """Whether it is certain that no index objects to any entry of a run."""
    if not catalog.checking:
        return True
    if catalog.unique:
        return passes_unique(view, catalog, kept[keys.LEDGER_KEY], made, written.rows)
    replaced = replaced_rows(made, payloads[: len(made.results)], written.rows)
    return all_fit(catalog, written.entries + catalog.entries(replaced))


def _refusal(view: View, kept: KeptRows, payload: bytes, revision: int, made: BulkResult) -> BulkResult | None:
    """What replaces the outcome of a single entry, if an index or the lock of a query stops it."""
    refuse = REFUSALS.get(_name_of(payload))
    if refuse is None:
        return None
    # The notes come first, because only they have the rows in the order in which the entry wrote them.
    writes = {key: row for note in made.notes or () for key, row in note.rows}
    writes |= dict.fromkeys(made.deletes) | dict(made.puts)
    overlay = Layer(view, kept)
    obstacle = first_obstacle(overlay, writes, made.now_ms)
    if obstacle is None:
        return None
    result = refuse(overlay, Command(0, revision, made.now_ms, _arguments_of(payload)), obstacle)
    puts, deletes = overlay.writes()
    return BulkResult(puts, deletes, [result], made.now_ms, notes=())


def _add_index_entries(view: View, catalog: IndexCatalog, made: BulkResult, written: IndexedWrites) -> None:
    if not catalog.indexes:
        return
    for entry, value in entry_writes(catalog, view.multi_get, written).items():
        if value is None:
            made.deletes.append(entry)
        else:
            made.puts.append((entry, value))


def _needs_no_check(payload: bytes) -> bool:
    """Whether no index or query can object: a finish was checked as a prepare, and many decides write no row."""
    name = _name_of(payload)
    if name != DECIDE:
        return name == FINISH
    decide = Decide.FromString(_arguments_of(payload))
    return decide.has_conflict or not decide.txn.success


def _is_extended_write(payload: bytes) -> bool:
    return payload.startswith(EXTENDED_WRITE, NAME_AT)


def _name_of(payload: bytes) -> str:
    return wire_of(payload).decode().rpartition("@")[0]


def _arguments_of(payload: bytes) -> bytes:
    return payload[NAME_AT + len(wire_of(payload)) :]
