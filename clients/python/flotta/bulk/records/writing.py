"""Writes the values of rows as records: JSON Lines, a JSON array, or CSV.

Invariant: loading the output with the same key gives equal records, or a warning says what would differ.
"""

from __future__ import annotations

import csv
import io
import json
import operator
import re
import shlex
from collections import Counter, deque
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from json.encoder import encode_basestring
from typing import Any, BinaryIO

from flotta_cluster.text_format import count

from flotta.bulk.fields import BadInput
from flotta.bulk.formulas import escape
from flotta.bulk.json_text import NumberText, parse_strictly
from flotta.bulk.mangled_cells import is_total
from flotta.bulk.records.cells import MISSING, PLAIN_FLOAT, SHORT_OFFSET, Notation, json_encoder
from flotta.bulk.records.csv_doubts import FOOTER_ROWS, CsvRow, comment_mark, footer_start, is_underline
from flotta.bulk.records.csv_layout import SAMPLE_CHARS, field_name
from flotta.bulk.records.csv_records import find_csv_header, take_sample
from flotta.bulk.records.csv_rows import repeats_header
from flotta.bulk.records.inference import ColumnProfile, infer_columns
from flotta.bulk.records.key_shapes import KeyFields
from flotta.bulk.records.options import NUMBER_TYPES, ROW_NUMBER, TIME_TYPES, ColumnType, RecordOptions
from flotta.bulk.records.spool import ChunkSpool, temporary_space
from flotta.bulk.splitting import COLUMNS_MAX, SEPARATOR_LINE, SEPARATORS
from flotta.models import Entry

KEYS_SAMPLED = 100
_KEY_COLUMNS_TRIED = 8
_COMMA_DECLARATION = "sep=,\r\n"  # Excel's own first line
_MISLEADING_CELL = re.compile(rf"[{SEPARATORS}]|^[\s\[{{]|^\ufeff(?!\w)")
_NO_OPTIONS = RecordOptions(key=())
_JSON_TYPES = {NumberText: "number", str: "str", bool: "bool", list: "json", dict: "json"}


@dataclass(slots=True)
class ExportSummary:
    """How many records an export has written, and its warnings."""

    records: int = 0
    warnings: list[str] = field(default_factory=list)


def write_records(pages: Iterable[Sequence[Entry]], file: BinaryIO, form: str, *, raw: bool = False) -> ExportSummary:
    """Write the values of the rows to a file, and return the counts and warnings.

    `form` is "json" for JSON Lines, "array" or "csv". `raw`: do not escape formulas in CSV.

    BadInput if a value is not a JSON object.
    """
    summary = ExportSummary()
    key_fields = KeyFields()
    counted = _counted(pages, summary, key_fields)
    if form == "csv":
        writer = _CsvWriter(file, raw=raw)
        columns = _write_csv(counted, writer)
        summary.warnings += _round_trip_warnings(columns, key_fields) + writer.warnings()
        if summary.records and not columns:
            summary.warnings.append("the records have no fields, so the file is empty")
        return summary
    if form == "array":
        _write_array(counted, file)
    else:
        for entries in counted:
            file.writelines(_one_line(entry) + b"\n" for entry in entries)
    summary.warnings += _type_warnings(key_fields.types_to_declare())
    return summary


def _counted(
    pages: Iterable[Sequence[Entry]], summary: ExportSummary, key_fields: KeyFields
) -> Iterator[Sequence[Entry]]:
    expiring = 0
    for entries in pages:
        for entry in entries[: max(KEYS_SAMPLED - summary.records, 0)]:
            key_fields.add(entry.key, _fields_of(entry))
        summary.records += len(entries)
        expiring += sum(bool(entry.expire_time_ms) for entry in entries)
        yield entries
    if expiring:
        summary.warnings.append(f"records have no TTL, so that of {count(expiring, 'row')} is not exported")


def _fields_of(entry: Entry) -> dict[str, Any]:
    problem = f"the value of key {entry.key.decode(errors='backslashreplace')[:200]!r} is not a JSON object"
    try:
        fields = parse_strictly(entry.value.decode())
    except (ValueError, RecursionError) as error:
        raise BadInput(f"{problem}: {error}") from error
    if not isinstance(fields, dict):
        raise BadInput(problem)
    return fields


def _one_line(entry: Entry) -> bytes:
    _fields_of(entry)
    return b"".join(line.strip() for line in entry.value.splitlines())  # valid JSON has no line break in a string


def _write_array(pages: Iterable[Sequence[Entry]], file: BinaryIO) -> None:
    file.write(b"[")
    separator = b"\n"
    for entries in pages:
        for entry in entries:
            file.write(separator + _one_line(entry))
            separator = b",\n"
    file.write(b"\n]\n")


def _write_csv(pages: Iterable[Sequence[Entry]], writer: _CsvWriter) -> list[_CsvColumn]:
    """The header needs the fields of all records, so the values wait in a spool."""
    types: dict[str, set[str]] = {}
    with temporary_space():
        spool = ChunkSpool()
    with closing(spool):
        for entries in pages:
            for entry in entries:
                _collect_types(_fields_of(entry), types)
            with temporary_space():
                spool.append([entry.value for entry in entries])
        columns = [_CsvColumn(name, json_types) for name, json_types in types.items()]
        if columns:
            writer.write_header(list(types))
        for values in spool:
            records = [parse_strictly(value.decode()) for value in values]
            cells = [column.cells_of(records) for column in columns]
            writer.write(zip(*cells, strict=True))
    return columns


def _collect_types(fields: dict[str, Any], types: dict[str, set[str]]) -> None:
    for name, value in fields.items():
        json_types = types.setdefault(name, set())
        if value is not None:
            json_types.add(_JSON_TYPES[type(value)])
    if len(types) > COLUMNS_MAX:
        raise BadInput(f"the records have more than {COLUMNS_MAX} different fields, the limit for CSV")


class _CsvWriter:
    """A writer of exported records as CSV, which also collects warnings about the output."""

    def __init__(self, file: BinaryIO, *, raw: bool) -> None:
        self._file = file
        self._raw = raw
        self._header: list[str] = []
        self._sample = ""  # the start of the file, from which a load finds its layout
        self._rows_like_header = 0
        self._escaped_cells = 0
        self._empty_rows = 0
        self._has_doubtful_row = False
        self._tail = deque[CsvRow](maxlen=FOOTER_ROWS)

    def write_header(self, names: list[str]) -> None:
        if not any(map(str.strip, names)):  # a load skips an empty line, and gives such columns these names
            names = [f"column_{position}" for position in range(1, len(names) + 1)]
        self._header = names
        cells = self._escaped(names)
        line = io.StringIO()
        csv.writer(line, quoting=csv.QUOTE_ALL if _may_mislead(cells) else csv.QUOTE_MINIMAL).writerow(cells)
        if (
            SEPARATOR_LINE.fullmatch(line.getvalue()) or "\0" in line.getvalue()
        ):  # a load would take that for binary data
            self._write_text(_COMMA_DECLARATION)
        self._write_text(line.getvalue())

    def write(self, rows: Iterable[Sequence[str]]) -> None:
        text = io.StringIO()
        plain = csv.writer(text)
        quoted = csv.writer(text, quoting=csv.QUOTE_ALL)
        for row in rows:
            cells = self._escaped(row)
            self._empty_rows += not any(map(str.strip, row))
            self._rows_like_header += repeats_header(row, self._header)
            self._has_doubtful_row |= is_total(row) or bool(comment_mark(row))
            self._has_doubtful_row |= not self._tail and is_underline(row)
            self._tail.append(CsvRow(0, 0, row))
            writer = quoted if len(cells) == 1 and _may_mislead(cells) else plain
            writer.writerow(cells)
        self._write_text(text.getvalue())

    def _escaped(self, row: Sequence[str]) -> Sequence[str]:
        cells = row if self._raw else list(map(escape, row))
        self._escaped_cells += sum(map(operator.ne, row, cells))
        return cells

    def _write_text(self, text: str) -> None:
        if len(self._sample) <= SAMPLE_CHARS:
            self._sample += text
        try:
            self._file.write(text.encode())
        except UnicodeEncodeError as error:
            raise BadInput("a string has an unpaired surrogate, which CSV cannot hold") from error

    def warnings(self) -> list[str]:
        warnings = []
        if self._escaped_cells:
            change = f"{count(self._escaped_cells, 'cell')} got an apostrophe, so that spreadsheets run no formula"
            warnings.append(f"{change} (--raw omits it); to load this file, add --unescape")
        if self._empty_rows:
            warnings.append(f"to load the {count(self._empty_rows, 'record')} with only empty cells, add --keep-empty")
        if self._rows_like_header:
            records = count(self._rows_like_header, "record")
            warnings.append(f"to load the {records} whose cells equal the header, add --keep-headers")
        if self._has_doubtful_row or footer_start(self._tail):
            warnings.append("to load the records that look like totals or comments, add --as-is")
        if self._header and not self._is_layout_found():
            line = 2 if self._sample.startswith(_COMMA_DECLARATION) else 1
            warnings.append(f"to load this file with the same columns, add --separator , --header-line {line}")
        return warnings

    def _is_layout_found(self) -> bool:
        """Whether a load finds the separator and the header. It looks for the names of the key's columns."""
        sample = take_sample(enumerate(io.StringIO(self._sample, newline=""), start=1), 0)
        for name in (ROW_NUMBER, *self._header[:_KEY_COLUMNS_TRIED]):
            try:
                header = find_csv_header(sample, RecordOptions(key=(name,), unescape=bool(self._escaped_cells)))
            except BadInput:
                return False
            if header.separator != "," or header.cells != self._header:
                return False
        return True


def _may_mislead(cells: Sequence[str]) -> bool:
    """Whether these cells need quotes where a load guesses the format: in the header, and in a single column."""
    return any(map(_MISLEADING_CELL.search, cells))


class _CsvColumn:
    """A field of all records. If it is nested, or has several types, its cells are JSON."""

    def __init__(self, name: str, types: set[str]) -> None:
        self.name = name
        self.type = "json" if len(types) > 1 else next(iter(types), "str")
        self.profile = ColumnProfile(name, _NO_OPTIONS)
        self.become_null = 0
        self._is_respelled = False  # a load strips every cell that is not text, and completes the zones of times

    def cells_of(self, records: Sequence[dict[str, Any]]) -> list[str]:
        cells = []
        for record in records:
            value = record.get(self.name)
            if value is None:
                cell = ""
            elif self.type in ("str", "number"):
                cell = value
            else:
                cell = _json_text(value)
            if not cell and (value is not None or self.name not in record):
                self.become_null += 1
            cells.append(cell)
        self.profile.add(cells, range(len(cells)))
        if self.type == "str":
            self._is_respelled |= cells != list(map(str.strip, cells)) or any(map(SHORT_OFFSET.search, cells))
        elif self.type == "number" and not all(map(_fits_float_column, cells)):
            self.type = "json"  # which has the same cells for numbers
        return cells

    @property
    def needs_decimal_mark(self) -> bool:
        notations = self.profile.notations
        return self.type == "number" and Notation.POINT_OR_THOUSANDS in notations and Notation.POINT not in notations

    def type_to_declare(self, *, has_decimal_mark: bool) -> str:
        """The `--type` that a load needs to restore this field. Empty if it needs none."""
        if self.type == "json":
            return "json"
        if self.type == "number" and self.profile.may_have_twins:
            return "float"
        if self.type == "str" and has_decimal_mark and self.profile.types & NUMBER_TYPES:
            return "str"
        try:
            (column,) = infer_columns([self.profile], ",", _NO_OPTIONS)
        except BadInput:  # cells such as 1.234
            return "float" if self.type == "number" else "str"
        inferred = column.type.name
        if self.type == "number":
            return "" if inferred in ("int", "float") else "float"
        if self.type == "bool" or inferred == "str":
            return ""
        has_null_words = bool(self.profile.missing.keys() & (MISSING - {""}))
        return "" if inferred in TIME_TYPES and not has_null_words and not self._is_respelled else "str"


def _fits_float_column(cell: str) -> bool:
    if not cell or PLAIN_FLOAT.fullmatch(cell):
        return True
    try:
        json_encoder(ColumnType("float"))(cell)
    except ValueError:  # such as 1e400
        return False
    return True


def _json_text(value: Any) -> str:
    """Like `json.dumps`, but numbers keep their digits."""
    if isinstance(value, NumberText):
        return value
    if isinstance(value, list):
        return "[" + ",".join(map(_json_text, value)) + "]"
    if isinstance(value, dict):
        members = [f"{encode_basestring(name)}:{_json_text(member)}" for name, member in value.items()]
        return "{" + ",".join(members) + "}"
    return json.dumps(value, ensure_ascii=False)


def _type_warnings(declared: dict[str, str]) -> list[str]:
    flags = [shlex.join(["--type", f"{name}={type_name}"]) for name, type_name in declared.items() if type_name]
    return [f"to load this file with the same types, add {' '.join(flags)}"] if flags else []


def _round_trip_warnings(columns: Sequence[_CsvColumn], key_fields: KeyFields) -> list[str]:
    has_decimal_mark = any(column.needs_decimal_mark for column in columns)
    declared = {column.name: column.type_to_declare(has_decimal_mark=has_decimal_mark) for column in columns}
    warnings = _type_warnings(declared | key_fields.types_to_declare())
    if has_decimal_mark:
        warnings.append("to load numbers such as 1.234, add --decimal .")
    become_null = Counter({column.name: column.become_null for column in columns})
    if become_null.total():
        name, _ = become_null.most_common(1)[0]
        cells = count(become_null.total(), "cell")
        warnings.append(f"empty strings and missing fields will load as null: {cells}, as in {name[:40]!r}")
    renamed = [column.name for column in columns if not column.name or field_name(column.name) != column.name]
    if renamed:
        warnings.append(f"a load will rename {count(len(renamed), 'field')}, such as {renamed[0][:40]!r}")
    return warnings
