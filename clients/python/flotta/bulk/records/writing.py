"""Writes the values of rows as records: JSON Lines, a JSON array, or CSV.

Invariant: loading the output with the same key gives equal records, or a warning says what would differ.
"""

from __future__ import annotations

import io
import json
import operator
import re
import shlex
from collections import Counter, deque
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field
from itertools import chain, compress, repeat
from json.encoder import encode_basestring
from types import NoneType
from typing import Any, BinaryIO, NamedTuple

from flotta_cluster.text_format import count

from flotta.bulk.fields import BadInput
from flotta.bulk.formulas import escape_all
from flotta.bulk.json_text import NumberText, parse_each_strictly, parse_strictly
from flotta.bulk.mangled_cells import is_total
from flotta.bulk.records.cells import MISSING, PLAIN_FLOAT, Notation, json_encoder
from flotta.bulk.records.csv_doubts import FOOTER_ROWS, CsvRow, comment_mark, doubtful_start, footer_start, is_underline
from flotta.bulk.records.csv_layout import SAMPLE_CHARS, field_name
from flotta.bulk.records.csv_records import find_csv_header, take_sample
from flotta.bulk.records.csv_rows import repeats_header
from flotta.bulk.records.inference import ColumnProfile, infer_columns
from flotta.bulk.records.key_shapes import KeyFields
from flotta.bulk.records.options import NUMBER_TYPES, ROW_NUMBER, TIME_TYPES, ColumnType, RecordOptions
from flotta.bulk.records.spool import ChunkSpool, temporary_space
from flotta.bulk.splitting import COLUMNS_MAX, SEPARATOR_LINE, SEPARATORS, quoted_cell
from flotta.models import Entry

KEYS_SAMPLED = 100
_KEY_COLUMNS_TRIED = 8
_COMMA_DECLARATION = "sep=,\r\n"  # Excel's own first line
_MISLEADING_CELL = re.compile(rf"[{SEPARATORS}]|^[\s\[{{]|^\ufeff(?!\w)")
"""Needs quotes where a load guesses the format: in the header, and in a single column."""
_SPECIAL = ',"\r\n'
_QUOTED = re.compile(f"[{_SPECIAL}]")
_QUOTED_ALONE = re.compile(rf"{_QUOTED.pattern}|{_MISLEADING_CELL.pattern}|\A\Z")
_LINE_END = "\r\n"
_BOOLEAN_TEXTS = {True: "true", False: "false"}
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
        for entries in filter(None, counted):
            file.write(b"\n".join([*_lines_of(entries), b""]))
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
        expiring += len([entry for entry in entries if entry.expire_time_ms])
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


def _records_of(entries: Sequence[Entry]) -> list[dict[str, Any]]:
    with suppress(ValueError, RecursionError):
        records = parse_each_strictly([entry.value for entry in entries])
        if set(map(type, records)) <= {dict}:
            return records
    return list(map(_fields_of, entries))  # which says what is wrong, and with which row


def _lines_of(entries: Sequence[Entry]) -> list[bytes]:
    """Each record on one line. Valid JSON has no line break in a string."""
    _records_of(entries)
    return [b"".join(map(bytes.strip, entry.value.splitlines())) for entry in entries]


def _write_array(pages: Iterable[Sequence[Entry]], file: BinaryIO) -> None:
    file.write(b"[")
    separator = b"\n"
    for entries in filter(None, pages):
        file.write(separator + b",\n".join(_lines_of(entries)))
        separator = b",\n"
    file.write(b"\n]\n")


def _write_csv(pages: Iterable[Sequence[Entry]], writer: _CsvWriter) -> list[_CsvColumn]:
    """The header needs the fields of all records, and a cell the types of its column, so the cells wait in a spool."""
    columns: dict[str, _CsvColumn] = {}
    with temporary_space():
        spool = ChunkSpool()
    with closing(spool):
        for entries in filter(None, pages):
            page = _split_into_columns(_records_of(entries), columns)
            with temporary_space():
                spool.append((len(entries), page))
        if columns:
            writer.write_header(list(columns))
        for rows, page in spool:
            absent = _FieldTexts([None] * rows, are_strings=False, missing=rows)
            writer.write([column.cells_of(_FieldTexts(*page.get(name, absent))) for name, column in columns.items()])
    return list(columns.values())


def _split_into_columns(records: Sequence[dict[str, Any]], columns: dict[str, _CsvColumn]) -> dict[str, Sequence[Any]]:
    """The `_FieldTexts` of each field, as plain tuples for the spool. New fields are added to `columns`."""
    present = Counter(chain.from_iterable(records))
    if len(columns) + len(present.keys() - columns.keys()) > COLUMNS_MAX:
        raise BadInput(f"the records have more than {COLUMNS_MAX} different fields, the limit for CSV")
    page: dict[str, Sequence[Any]] = {}
    for name, number in present.items():
        if name not in columns:
            columns[name] = _CsvColumn(name)
        page[name] = tuple(columns[name].add(list(map(dict.get, records, repeat(name))), len(records) - number))
    return page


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
        may_mislead = any(map(_MISLEADING_CELL.search, cells))
        line = ",".join(map(quoted_cell, cells) if may_mislead else _quoted_if_needed(cells)) + _LINE_END
        if SEPARATOR_LINE.fullmatch(line) or "\0" in line:  # a load would take a zero byte for binary data
            self._write_text(_COMMA_DECLARATION)
        self._write_text(line)

    def write(self, columns: Sequence[Sequence[str]]) -> None:
        """Write the rows that have these cells in each column."""
        if not columns:
            return
        self._check_rows(columns)
        escaped = list(map(self._escaped, columns))
        if len(escaped) == 1:
            lines = [quoted_cell(cell) if _QUOTED_ALONE.search(cell) else cell for cell in escaped[0]]
        else:
            lines = list(map(",".join, zip(*map(_quoted_if_needed, escaped), strict=True)))
        self._write_text(_LINE_END.join([*lines, ""]))

    def _check_rows(self, columns: Sequence[Sequence[str]]) -> None:
        """Note the rows that a load would not take for records."""

        def row_at(position: int) -> list[str]:
            return [cells[position] for cells in columns]

        positions = range(len(columns[0]))
        self._has_doubtful_row |= not self._tail and is_underline(row_at(0))
        for row in map(row_at, compress(positions, map(doubtful_start(self._header[0]).match, columns[0]))):
            self._empty_rows += not any(map(str.strip, row))
            self._rows_like_header += repeats_header(row, self._header)
            self._has_doubtful_row |= is_total(row) or bool(comment_mark(row))
        self._tail.extend(CsvRow(0, 0, row_at(position)) for position in positions[-FOOTER_ROWS:])

    def _escaped(self, texts: Sequence[str]) -> Sequence[str]:
        cells = texts if self._raw else escape_all(texts)
        if cells is not texts:
            self._escaped_cells += sum(map(operator.ne, texts, cells))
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


def _quoted_if_needed(cells: Sequence[str]) -> Sequence[str]:
    """As `csv.writer` quotes them, which takes several times as long for the usual column that needs no quotes."""
    text = "".join(cells)
    if not any(character in text for character in _SPECIAL):
        return cells
    return [quoted_cell(cell) if _QUOTED.search(cell) else cell for cell in cells]


class _FieldTexts(NamedTuple):
    """The values of one field in a page of records."""

    texts: Sequence[str | None]
    """The JSON of each value, or with `are_strings` the string itself. None: it is null or missing."""
    are_strings: bool
    missing: int


class _CsvColumn:
    """A field of all records. If it is nested, or has several types, its cells are JSON.

    All pages pass through `add` before the first one passes through `cells_of`.
    """

    def __init__(self, name: str) -> None:
        self.name = name
        self.profile = ColumnProfile(name, _NO_OPTIONS)
        self.become_null = 0
        self._types: set[str] = set()

    @property
    def type(self) -> str:
        return "json" if len(self._types) > 1 else next(iter(self._types), "str")

    def add(self, values: list[Any], missing: int) -> _FieldTexts:
        """Note the types of a page's values, and convert them to text."""
        types = {_JSON_TYPES[kind] for kind in set(map(type, values)) - {NoneType}}
        self._types |= types
        if types == {"str"}:
            return _FieldTexts(values, True, missing)
        if types == {"bool"}:
            return _FieldTexts(list(map(_BOOLEAN_TEXTS.get, values)), False, missing)
        text_of = str if types == {"number"} else _json_text
        return _FieldTexts([None if value is None else text_of(value) for value in values], False, missing)

    def cells_of(self, field: _FieldTexts) -> list[str]:
        texts = field.texts
        if field.are_strings and self.type == "json":
            texts = [None if text is None else encode_basestring(text) for text in texts]
        self.become_null += field.missing + texts.count("")
        cells = [text or "" for text in texts]
        self.profile.add(cells, range(len(cells)))
        if self.type == "number" and self.profile.text_cells and not all(map(_fits_float_column, cells)):
            self._types = {"json"}  # which has the same cells for numbers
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
        return "" if inferred in TIME_TYPES and not has_null_words and not self.profile.has_respelled_times else "str"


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
        return str(value)  # the spool takes no subclass
    if isinstance(value, list):
        return "[" + ",".join(map(_json_text, value)) + "]"
    if isinstance(value, dict):
        members = [f"{encode_basestring(name)}:{_json_text(member)}" for name, member in value.items()]
        return "{" + ",".join(members) + "}"
    return encode_basestring(value) if isinstance(value, str) else json.dumps(value)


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
