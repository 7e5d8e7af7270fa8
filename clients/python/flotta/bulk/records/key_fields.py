"""Extracts the parts of keys from JSON objects, and converts them and the cells of CSV to the JSON of their type."""

from __future__ import annotations

import json
from collections.abc import Sequence
from decimal import Decimal
from itertools import filterfalse
from json.encoder import encode_basestring
from typing import Any

from flotta.bulk.fields import BadInput
from flotta.bulk.records.cells import (
    MISSING,
    PLAIN_FLOAT,
    PLAIN_INT,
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
        self.cells: list[str] = []  # of the current chunk
        self._types: set[str] = set()

    def add(self, fields: dict[str, Any], line: int, number: int) -> None:
        value = fields.get(self.name)
        if value is None:
            value = _nested_value(fields, self.name)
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
    """The JSON of each cell. Each distinct cell is converted once, and plain numbers not at all."""
    type_name = column.type.name
    converted = dict.fromkeys(("", *nulls), "null")
    if type_name == "str":
        return list(map(converted.get, cells, map(encode_basestring, cells)))
    unusual = iter(dict.fromkeys(cells))
    if type_name == "float" and column.type.decimal_mark != ",":
        unusual = filterfalse(PLAIN_FLOAT.fullmatch, unusual)
    elif type_name in ("int", "float"):
        unusual = filterfalse(PLAIN_INT.fullmatch, unusual)
    encode = json_encoder(column.type)
    for cell in unusual:
        text = cell.strip()
        try:
            converted[cell] = "null" if text in MISSING or text in nulls else encode(cell)
        except ValueError as error:
            raise BadInput(f"{unit} {places[cells.index(cell)]}: {_misfit(column, cell, error)}") from error
    return list(map(converted.get, cells, cells))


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
