"""Turns a file of records, or of keys and values, into rows. It is checked whole before the first row is returned."""

from __future__ import annotations

import io
import operator
import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass, replace

from flotta_cluster.requests.request_limits import KEY_BYTES_MAX, VALUE_BYTES_MAX
from flotta_cluster.text_format import count

from flotta.bulk.fields import BadInput
from flotta.bulk.formats import read_rows
from flotta.bulk.json_text import is_same_record
from flotta.bulk.plan import batches
from flotta.bulk.records.chunks import ScannedFile
from flotta.bulk.records.csv_records import scan_csv
from flotta.bulk.records.expiries import expiry_fields
from flotta.bulk.records.inference import Column
from flotta.bulk.records.json_records import scan_json
from flotta.bulk.records.options import RecordOptions
from flotta.bulk.records.record_keys import build_keys
from flotta.bulk.records.spool import ChunkSpool, RowSpool, temporary_space
from flotta.bulk.row_warnings import WarningSummary, key_warnings
from flotta.bulk.text_lines import TextSource, text_source

_PEEK_CHARS = 1 << 12
_JSON_START = re.compile(r'[\s\ufeff]*(?:\{|\[\s*(?:[{\["\]]|\Z))')  # a title such as [Report] is not an array


@dataclass(frozen=True, slots=True)
class Records:
    """The checked rows of a file, with its columns and warnings."""

    rows: RowSpool
    columns: Sequence[Column]
    key_columns: Sequence[Column]
    warnings: Sequence[str]
    unit: str
    """What the `line` of a row counts."""
    is_same: Callable[[bytes, bytes], bool] = is_same_record
    """Whether a value in the table equals that of a row."""


@contextmanager
def read_records(
    file: io.BufferedReader, options: RecordOptions, on_progress: Callable[[str], None] = lambda text: None
) -> Iterator[Records]:
    """The records can be read within the block. BadInput if any of them is invalid, or if a key is repeated."""
    with temporary_space():
        rows = RowSpool()
    with closing(rows):
        with temporary_space(), closing(ChunkSpool()) as spool, text_source(file, options.encoding) as source:
            scanned = _scan(source, options, spool, lambda number: on_progress(f"{number} records read"))
            warnings = _spool_rows(scanned, options, rows, lambda: on_progress(f"{rows.count} records checked"))
            _reject_repeated_keys(rows, scanned)
        yield Records(rows, scanned.columns, scanned.key_columns, [*scanned.warnings, *warnings], scanned.unit)


@contextmanager
def read_keys_and_values(
    file: io.BufferedReader, options: RecordOptions, on_progress: Callable[[str], None]
) -> Iterator[Records]:
    """Like `read_records`, for a file without columns of its own. A key may be repeated."""
    warnings = WarningSummary()
    with temporary_space():
        rows = RowSpool()
    with closing(rows):
        with temporary_space():
            for batch in batches(read_rows(file, options.encoding, as_is=options.as_is)):
                *columns, _ = zip(*batch, strict=True)
                rows.extend(*columns)
                for row in batch:
                    for warning in row.warnings:
                        warnings.add(row.line, warning)
                on_progress(f"{rows.count} rows read")
        yield Records(rows, [], [], warnings.lines(), "line", operator.eq)


def _scan(
    source: TextSource, options: RecordOptions, spool: ChunkSpool, on_progress: Callable[[int], None]
) -> ScannedFile:
    begin = source.peek(_PEEK_CHARS)
    if _JSON_START.match(begin):
        return scan_json(source, options, spool, on_progress)
    if not begin:  # the export of an empty table
        return ScannedFile([], [], iter(()), ["the file is empty"])
    return scan_csv(source.lines(), options, spool, on_progress)


def _spool_rows(
    scanned: ScannedFile, options: RecordOptions, rows: RowSpool, on_progress: Callable[[], None]
) -> list[str]:
    """Returns the warnings about keys."""
    warnings = WarningSummary(scanned.unit)
    options = replace(options, expire_from=scanned.expiry_field or options.expire_from)
    for chunk in scanned.chunks:
        keys = build_keys(chunk, rows.count, scanned, options)
        values = list(map(str.encode, chunk.values))
        _check_lengths("key", keys, KEY_BYTES_MAX, chunk.places, scanned.unit)
        _check_lengths("record", values, VALUE_BYTES_MAX, chunk.places, scanned.unit)
        for column, cells in zip(scanned.key_columns, chunk.key_cells, strict=True):
            if column.type.name == "str" and not options.as_is:
                _warn_about_keys(cells, chunk.places, warnings)
        rows.extend(chunk.places, keys, values, *expiry_fields(chunk.values, chunk.places, scanned.unit, options))
        on_progress()
    return warnings.lines()


def _check_lengths(name: str, items: Sequence[bytes], limit: int, places: Sequence[int], unit: str) -> None:
    if max(map(len, items)) <= limit:
        return
    for place, item in zip(places, items, strict=True):
        if len(item) > limit:
            raise BadInput(f"{unit} {place}: the {name} has {len(item)} bytes; the limit is {limit}")


def _warn_about_keys(cells: Sequence[str], places: Sequence[int], warnings: WarningSummary) -> None:
    """Add a warning for each key cell that may not be what it looks like. `cells` are JSON strings."""
    for place, cell in zip(places, cells, strict=True):
        if not cell.isascii() or cell[1] == " " or cell[-2] == " ":
            for warning in key_warnings(cell[1:-1]):
                warnings.add(place, warning)


def _reject_repeated_keys(rows: RowSpool, scanned: ScannedFile) -> None:
    repeated = rows.keys.find_repeated_key()
    if repeated is None:
        return
    places = f"{scanned.unit}s {repeated.first_place} and {repeated.second_place}"
    others = ""
    if repeated.repeated_keys > 1:
        others = f" ({count(repeated.repeated_keys, 'key')} are repeated)"
    advice = "add a column to --key; '$row', the record's number, is unique only within one file"
    raise BadInput(f"{places} have the same key {repeated.key.decode()[:200]!r}{others}; {advice}")
