"""Reads records from JSON. They are stored as they are, so only the fields of the key need a type."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Sequence
from decimal import Decimal
from json.encoder import encode_basestring
from typing import Any

from flotta.bulk.fields import BadInput
from flotta.bulk.records.cells import WHOLE_DIGITS_MAX, ZoneError, json_encoder, time_type_of
from flotta.bulk.records.chunks import CHUNK_CHARS, CHUNK_RECORDS, Chunk, ScannedFile
from flotta.bulk.records.inference import Column
from flotta.bulk.records.json_stream import JsonRecord, JsonStream
from flotta.bulk.records.options import ROW_NUMBER, ColumnType, RecordOptions
from flotta.bulk.records.spool import ChunkSpool
from flotta.bulk.row_warnings import WarningSummary
from flotta.bulk.text_lines import TextSource

NAMES_SHOWN = 30


class _KeyField:
    """Extracts one field of the key as text, and infers the type that the same column of a CSV file would have."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.cells: list[str] = []  # of the current chunk
        self._types: set[str] = set()

    def add(self, record: JsonRecord, number: int) -> None:
        value = record.fields.get(self.name)
        if value is None:
            value = _nested_value(record.fields, self.name)
        if isinstance(value, str) and value:
            self._types.add(time_type_of(value) or "str")
            self.cells.append(value)
        elif isinstance(value, bool):
            self._types.add("bool")
            self.cells.append(json.dumps(value))
        elif isinstance(value, int | Decimal):
            self._types.add(_number_type(value))
            self.cells.append(str(value))
        else:
            raise BadInput(f"line {record.line}, record {number}: {self._problem(record.fields, value)}")

    def column(self, options: RecordOptions) -> Column:
        if self.name in options.types:
            return Column(self.name, options.types[self.name], is_declared=True)
        if self._types == {"int", "float"}:
            return Column(self.name, ColumnType("float"))
        return Column(self.name, ColumnType(next(iter(self._types)) if len(self._types) == 1 else "str"))

    def _problem(self, fields: dict[str, Any], value: object) -> str:
        if isinstance(value, dict | list):
            advice = f'name a field in it, as in {self.name}.FIELD, or in pandas, save with orient="records"'
            return f"{self.name} is an object or a list, which cannot be part of a key; {advice}"
        if self.name in fields:
            return f"{self.name} is null or empty, but it is part of the key"
        listed = ", ".join(repr(name[:40]) for name in list(fields)[:NAMES_SHOWN])
        problem = f"there is no field {self.name!r}; the record has {listed or 'no fields'}"
        for name, member in fields.items():
            if isinstance(member, list) and member and isinstance(member[0], dict) and self.name in member[0]:
                return f"{problem}; to load the list in it: jq -c '.[{json.dumps(name[:40])}][]' FILE | flotta load -"
        return problem


def scan_json(
    source: TextSource, options: RecordOptions, spool: ChunkSpool, on_progress: Callable[[int], None]
) -> ScannedFile:
    """Reads the whole file."""
    _reject_csv_options(options)
    key_fields = [_KeyField(name) for name in options.key_columns if name != ROW_NUMBER]
    warnings = WarningSummary()
    unit = "line"
    number = 0
    previous_line = 0
    for records in _in_chunks(JsonStream(source)):
        if not number:
            _warn_about_dots(records[0], warnings)
        for record in records:
            number += 1
            if record.line == previous_line:
                unit = "record"
            previous_line = record.line
            if record.had_nan:
                warnings.add(record.line, ("nan", "NaN is not JSON, and is stored as null"))
            for key_field in key_fields:
                key_field.add(record, number)
        lines = [record.line for record in records]
        values = [record.text for record in records]
        spool.append((lines, values, [key_field.cells for key_field in key_fields]))
        for key_field in key_fields:
            key_field.cells.clear()
        on_progress(number)
    columns = [key_field.column(options) for key_field in key_fields]
    return ScannedFile(columns, columns, _convert(spool, columns, unit), warnings.lines(), unit)


def _reject_csv_options(options: RecordOptions) -> None:
    if flags := options.csv_flags:
        raise BadInput(f"the file is JSON, but these flags apply only to CSV: {', '.join(flags)}")
    for name in options.types:
        if name not in options.key_columns:
            raise BadInput(f"--type {name}: JSON records are stored as they are, so it applies only to the key")


def _in_chunks(stream: JsonStream) -> Iterator[list[JsonRecord]]:
    records = []
    chars = 0
    for record in stream:
        records.append(record)
        chars += len(record.text)
        if len(records) >= CHUNK_RECORDS or chars > CHUNK_CHARS:
            yield records
            records = []
            chars = 0
    if records:
        yield records


def _warn_about_dots(record: JsonRecord, warnings: WarningSummary) -> None:
    for name in record.fields:
        if "." in name:
            warnings.add(record.line, ("dot", f"no index can use the field {name[:40]!r}, because its name has a dot"))


def _nested_value(fields: dict[str, Any], path: str) -> Any:
    value: Any = fields
    for name in path.split("."):
        if not isinstance(value, dict):
            return None
        value = value.get(name)
    return value


def _number_type(number: int | Decimal) -> str:
    limit = 10**WHOLE_DIGITS_MAX
    if not -limit < number < limit:
        return "str"
    return "int" if number == int(number) else "float"


def _convert(spool: ChunkSpool, columns: Sequence[Column], unit: str) -> Iterator[Chunk]:
    done = 0
    for lines, values, key_cells in spool:
        places = lines if unit == "line" else range(done + 1, done + 1 + len(values))
        done += len(values)
        encoded = [_encode(column, cells, places, unit) for column, cells in zip(columns, key_cells, strict=True)]
        yield Chunk(places, values, encoded)


def _encode(column: Column, cells: list[str], places: Sequence[int], unit: str) -> list[str]:
    if column.type.name == "str":
        return list(map(encode_basestring, cells))
    encode = json_encoder(column.type)
    converted = {}
    for cell in dict.fromkeys(cells):
        try:
            converted[cell] = encode(cell)
        except ValueError as error:
            reason = str(error) if isinstance(error, ZoneError) else f"is not a valid {column.type.name}"
            problem = f"{column.name} is {cell[:40]!r}, which {reason}"
            raise BadInput(f"{unit} {places[cells.index(cell)]}: {problem}") from error
    return [converted[cell] for cell in cells]
