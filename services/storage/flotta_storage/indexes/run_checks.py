"""Finds the runs of the applier that unique and strict indexes need not check entry by entry. Pure.

A run yields only its final rows, but an index checks each entry. So an invalid row that a later entry of the run
replaces must be found too. No run aborts a part that it has prepared, so each is written or stays open.

Invariant: a run passes only if `find_obstacle` would pass each of its entries.
"""

from __future__ import annotations

from collections.abc import Sequence

from flotta_replica.api import BulkResult, LiveView
from flotta_replica.codec import HEAD, NAME_AT

from flotta_storage.core import keys
from flotta_storage.core.index_catalog import INVALID, IndexCatalog, Rows, entry_prefix
from flotta_storage.core.ledger import decode_ledger
from flotta_storage.core.rows import encode_row
from flotta_storage.core.write_runs import WriteResults
from flotta_storage.core.writes import decode_write
from flotta_storage.indexes.write_checks import is_uncontended


def passes_unique(view: LiveView, catalog: IndexCatalog, ledger: bytes | None, made: BulkResult, rows: Rows) -> bool:
    """For a shard with a unique index. `rows`: the final rows of the run."""
    if not _has_distinct_keys(made, rows) or decode_ledger(ledger).parts:
        return False
    return is_uncontended(view, catalog.checking, rows, made.now_ms)


def all_fit(catalog: IndexCatalog, entries: Sequence[bytes]) -> bool:
    """Whether no entry, pending or not, is that of a row which an index refuses as invalid."""
    invalid = [entry_prefix(spec.id) + INVALID for spec in catalog.checking]
    prefixes = (*invalid, *(keys.PENDING_ENTRY_PREFIX + prefix for prefix in invalid))
    return not any(entry.startswith(prefixes) for entry in entries)


def replaced_rows(made: BulkResult, payloads: Sequence[bytes], rows: Rows) -> Rows:
    """At least those rows that the run has written and then replaced. `rows`: the final ones."""
    if made.notes is not None:
        final = dict(rows)
        return [(key, row) for note in made.notes for key, row in note.rows if row != final.get(key)]
    if _has_distinct_keys(made, rows):
        return []
    writes = (decode_write(payload[NAME_AT + HEAD.unpack_from(payload)[2] :]) for payload in payloads)
    return [(keys.data_key(write.key), encode_row(1, 1, 1, 0, write.value)) for write in writes if not write.delete]


def _has_distinct_keys(made: BulkResult, rows: Rows) -> bool:
    results = made.results
    return isinstance(results, WriteResults) and len(rows) == len(results) - len(results.others)
