"""Compares a file's records with the table that they are loaded into. It only reads.

Types and fields are compared on samples: the first 100 records, and the 200 rows around the first key.

Invariant: a comparison that the cluster cannot serve gives a warning. A file can be checked without a cluster, and
loaded without coordinators or the permission to read.
"""

from __future__ import annotations

import shlex
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import islice
from typing import TypeVar

from flotta_cluster.queue_rows import QUEUE_PREFIX
from flotta_cluster.text_format import count

from flotta._core.messages import scan_request
from flotta._core.plain_text import shown
from flotta._sync.scans import Pager, Scan
from flotta._sync.tables import Table, calls_of_table
from flotta.bulk.fields import BadInput
from flotta.bulk.loading import READ_KEYS_MAX
from flotta.bulk.plan import OnConflict, batches
from flotta.bulk.records.field_fit import field_warnings
from flotta.bulk.records.index_fit import index_warnings
from flotta.bulk.records.key_shapes import KeyShape, convert_key, key_shape
from flotta.bulk.records.options import ROW_NUMBER, RecordOptions
from flotta.bulk.records.reading import Records
from flotta.bulk.rows import Row
from flotta.errors import FlottaError, InvalidArgumentError, NoTableError, PermissionDeniedError
from flotta.keys import split_key
from flotta.models import Entry

R = TypeVar("R", Row, Entry)
TIMEOUT_MS = 5_000
SAMPLE_ROWS = 100
SAMPLE_BYTES = 1 << 20


class TableComparison:
    """Compares a file's records with the table that they are loaded into."""

    def __init__(
        self,
        table: Table,
        records: Records,
        options: RecordOptions,
        timeout_ms: int,
        on_progress: Callable[[str], None],
    ) -> None:
        self._table = table
        self._records = records
        self._options = options
        self._batch_timeout_ms = timeout_ms
        self._timeout_ms = min(timeout_ms, TIMEOUT_MS)
        self._on_progress = on_progress
        self._compared = 0

    def warnings(self, on_conflict: OnConflict) -> Iterator[str]:
        """BadInput if the load would replace a value that it may not, or store a record a second time."""
        if not self._records.rows.count:
            return
        try:
            yield from self._compare_rows(on_conflict)
        except NoTableError:
            return
        except (InvalidArgumentError, PermissionDeniedError) as error:
            yield f"the records were not compared with the table's rows: {error}"
        except FlottaError as error:
            yield f"the records were not compared with the table: {error}"
            return
        if self._options.key:
            yield from self._compare_indexes()

    def _compare_indexes(self) -> list[str]:
        try:
            indexes = self._table.indexes(timeout_ms=self._timeout_ms)
        except InvalidArgumentError:  # the gateway's release has no indexes
            return []
        except FlottaError as error:
            return [f"the records were not compared with the table's indexes: {error}"]
        self._on_progress("comparing the records with the indexes")
        return index_warnings(self._records, indexes)

    def _compare_rows(self, on_conflict: OnConflict) -> Iterator[str]:
        if not self._options.key and on_conflict is not OnConflict.REFUSE:
            return
        records = _sample(self._records.rows)
        # In a table with several kinds of rows, the neighbours of a key are most likely of its kind.
        first_key = records[0].key
        # Not `Table.scan`, which refuses a bound that reaches other tags or types. Those are what this looks for.
        pager = Pager(calls_of_table(self._table), self._timeout_ms)
        after = Scan[bytes](pager, scan_request(b"", first_key, b""), SAMPLE_ROWS, 0)
        before = Scan[bytes](pager, scan_request(b"", b"", first_key, reverse=True), SAMPLE_ROWS, 0)
        neighbours = _sample(after) + _sample(before)
        if not neighbours:
            return
        rows = [row for row in neighbours if not row.key.startswith(QUEUE_PREFIX)]
        if rows and self._options.key:
            yield from self._compare_keys(key_shape(first_key), [key_shape(row.key) for row in rows])
            yield from field_warnings((record.value for record in records), (row.value for row in rows))
        if on_conflict is OnConflict.REFUSE:
            self._reject_conflicts()
        elif on_conflict is OnConflict.SKIP and ROW_NUMBER in self._options.key_columns:
            skipped = self._count_existing(row.key for row in self._records.rows)
            if skipped:
                yield f"the load will skip {count(skipped, 'record')}; {self._numbering_advice()}"

    def _reject_conflicts(self) -> None:
        rows = self._records.rows
        now_ms = time.time_ns() // 1_000_000
        first: Row | None = None
        conflicts = 0
        last_rows = rows if self._options.key else rows.last_of_each_key()
        for batch in batches(row for row in last_rows if not 0 < row.expire_time_ms <= now_ms):
            for row, entry in zip(batch, self._entries(row.key for row in batch), strict=True):
                if entry is not None and not self._records.is_same(entry.value, row.value):
                    first = first or row
                    conflicts += 1
        if first is None:
            return
        example = f"as for {shown(first.key)[:200]!r} in {self._records.unit} {first.line}"
        advice = "pass --replace to overwrite, or --if-absent to keep what the table has"
        if ROW_NUMBER in self._options.key_columns:
            advice = f"{self._numbering_advice()}; --replace overwrites the table's rows"
        raise BadInput(f"the table has a different value for {count(conflicts, 'key')}, {example}; {advice}")

    def _compare_keys(self, shape: KeyShape, stored_shapes: Sequence[KeyShape]) -> Iterator[str]:
        if shape in stored_shapes:
            return
        names = self._options.key_columns
        for stored in stored_shapes:
            if stored.has_tag == shape.has_tag and len(stored.types) == len(shape.types) == len(names):
                yield self._compare_key_types(shape, stored)
                return
        yield f"the file's keys are {shape}, but the table has {stored_shapes[0]}; no record replaces such a row"

    def _compare_key_types(self, shape: KeyShape, stored: KeyShape) -> str:
        problem = f"the file's keys are {shape}, but the table has {stored}"
        columns = iter(self._records.key_columns)
        as_stored: list[str] = []
        as_inferred: list[str] = []
        for name, stored_type, file_type in zip(self._options.key_columns, stored.types, shape.types, strict=True):
            if name == ROW_NUMBER:
                continue
            column = next(columns)
            if stored_type != file_type and not column.is_declared:
                as_stored += ["--type", f"{name}={stored_type}"]
                as_inferred += ["--type", f"{name}={column.type.name}"]
        if not as_stored:
            return f"{problem}; no record replaces such a row"
        advice = f"pass {shlex.join(as_stored)} to match the table, or {shlex.join(as_inferred)} to use the new keys"
        stored_keys = (convert_key(row.key, stored) for row in self._records.rows)
        if doubled := self._count_existing(filter(None, stored_keys)):
            raise BadInput(f"{problem}, so {count(doubled, 'record')} would be stored twice; {advice}")
        return f"{problem}; {advice}"

    def _count_existing(self, keys: Iterator[bytes]) -> int:
        return sum(entry is not None for entry in self._entries(keys, head_only=True))

    def _entries(self, keys: Iterator[bytes], *, head_only: bool = False) -> Iterator[Entry | None]:
        calls = calls_of_table(self._table)
        while part := list(islice(keys, READ_KEYS_MAX)):
            yield from calls.get_many(part, lambda: self._batch_timeout_ms, head_only=head_only)
            self._compared += len(part)
            self._on_progress(f"{self._compared} keys compared with the table")

    def _numbering_advice(self) -> str:
        number = "with a number that no row has reached"
        if self._options.is_numbered_only:
            for last in self._table.scan(b"i:", reverse=True, limit=1, keys_only=True, timeout_ms=self._timeout_ms):
                if key_shape(last.key).types:
                    number = str(split_key(last.key)[0] + 1)
        return f"{ROW_NUMBER} starts again in each file, so to add records, pass --first-row {number}"


def _sample(rows: Iterable[R]) -> list[R]:
    sample = []
    size = 0
    for row in rows:
        sample.append(row)
        size += len(row.value)
        if len(sample) >= SAMPLE_ROWS or size > SAMPLE_BYTES:
            break
    return sample
