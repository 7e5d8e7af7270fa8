"""Extracts the parts of keys from JSON objects, and converts them and the cells of CSV to the JSON of their type."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from decimal import Decimal
from itertools import count, filterfalse
from json.encoder import encode_basestring
from typing import Any

from flotta.bulk.fields import BadInput
from flotta.bulk.records.cells import (
    MISSING,
    PLAIN_FLOAT,
    PLAIN_INT,
    PLAIN_TIMES,
    WHOLE_DIGITS_MAX,
    ZoneError,
    json_encoder,
    time_type_of,
)
from flotta.bulk.records.inference import Column
from flotta.bulk.records.options import TIME_TYPES, ColumnType, RecordOptions

NAMES_SHOWN = 30


class KeyField:
    """Extracts one field of the key as text, and infers the type that the same column of a CSV file would have."""

    def __init__(self, name: str) -> None:
        self.name = name
        self._types: set[str] = set()

    def cells_of(self, records: Sequence[dict[str, Any]], lines: Sequence[int], done: int) -> list[str]:
        """The field's text in each record of a chunk that follows `done` records."""
        values: list[Any] = [fields.get(self.name) for fields in records]
        if "str" in self._types and set(map(type, values)) == {str} and "" not in values:
            return values  # no further text changes the type
        return list(map(self._cell_of, records, lines, count(done + 1)))

    def _cell_of(self, fields: dict[str, Any], line: int, number: int) -> str:
        value = fields.get(self.name)
        if value is None:
            value = _nested_value(fields, self.name)
        if isinstance(value, str) and value:
            self._types.add(time_type_of(value) or "str")
            return value
        if isinstance(value, bool):
            self._types.add("bool")
            return json.dumps(value)
        if isinstance(value, int | Decimal):
            self._types.add(_number_type(value))
            return str(value)
        raise BadInput(f"line {line}, record {number}: {self._problem(fields, value)}")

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


def encode_cells(
    column: Column, cells: Sequence[str], places: Sequence[int], unit: str, nulls: frozenset[str] = frozenset()
) -> list[str]:
    """The JSON of each cell. Each distinct cell is converted once, and plain numbers and times not at all."""
    converted = dict.fromkeys(("", *nulls), "null")
    if column.type.name == "str":
        quoted = list(map(encode_basestring, cells))
        return quoted if converted.keys().isdisjoint(cells) else list(map(converted.get, cells, quoted))
    unusual = iter(dict.fromkeys(cells))
    if pattern := _plain_cells(column.type):
        unusual = filterfalse(pattern.fullmatch, unusual)
    encode = json_encoder(column.type)
    for cell in unusual:
        text = cell.strip()
        try:
            converted[cell] = "null" if text in MISSING or text in nulls else encode(cell)
        except ValueError as error:
            raise BadInput(f"{unit} {places[cells.index(cell)]}: {_misfit(column, cell, error)}") from error
    plain = map(encode_basestring, cells) if column.type.name in TIME_TYPES else cells
    return list(map(converted.get, cells, plain))


def _plain_cells(column_type: ColumnType) -> re.Pattern[str] | None:
    """The cells of this type that are stored as they are written."""
    if column_type.name == "float" and column_type.decimal_mark != ",":
        return PLAIN_FLOAT
    if column_type.name in ("int", "float"):
        return PLAIN_INT
    return None if column_type.time_format else PLAIN_TIMES.get(column_type.name)


def _misfit(column: Column, cell: str, error: ValueError) -> str:
    if isinstance(error, ZoneError):
        return f"{column.name} is {cell[:40]!r}, which {error}"
    problem = f"{column.name} is {cell[:40]!r}, which is not a valid {column.type.name}"
    if column.type.time_format:
        return f"{problem} in the format {column.type.time_format}"
    if column.type.name in TIME_TYPES:
        return f"{problem} in ISO 8601; add its format, as in --type COLUMN=date:%d/%m/%Y"
    return f"{problem}; if it stands for an empty cell of CSV, pass it with --null"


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
