"""Builds the keys of records. Pure.

One column gives its text. Several columns, a tag or the row number give a `flotta.key`. That has no floats, booleans or
times without a zone, so these become strings in it.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from datetime import date, datetime
from decimal import Decimal
from functools import partial
from uuid import UUID

from flotta.bulk.fields import BadInput
from flotta.bulk.records.chunks import Chunk, ScannedFile
from flotta.bulk.records.inference import Column
from flotta.bulk.records.options import ROW_NUMBER, RecordOptions
from flotta.errors import InvalidArgumentError
from flotta.keys import key

_PART_PARSERS: dict[str, Callable[[str], str | int | UUID | date]] = {
    "int": int,
    "date": date.fromisoformat,
    "datetime": datetime.fromisoformat,
    "naive_datetime": lambda text: datetime.fromisoformat(text).isoformat(),
    "uuid": UUID,
}


def build_keys(chunk: Chunk, records_before: int, scanned: ScannedFile, options: RecordOptions) -> list[bytes]:
    """BadInput if a cell of the key is null, or cannot be encoded."""
    columns = zip(scanned.key_columns, chunk.key_cells, strict=True)
    parts = []
    for position, name in enumerate(options.key_columns):
        encode: Callable[[str | int | UUID | date], bytes] = key
        if options.tag and position == 0:
            encode = _tag_part
        if name == ROW_NUMBER:
            first = options.first_row + records_before
            parts.append(list(map(encode, range(first, first + len(chunk.values)))))
            continue
        column, cells = next(columns)
        convert: Callable[[str], bytes] = partial(_encoded_part, encode, _PART_PARSERS.get(column.type.name, str))
        if len(options.key_columns) == 1:
            convert = str.encode
        parts.append(_convert_cells(column, cells, convert, chunk.places, scanned.unit))
    return list(map(b"".join, zip(*parts, strict=True)))


def _tag_part(part: str | int | UUID | date) -> bytes:
    return key(tag=part)


def _encoded_part(
    encode: Callable[[str | int | UUID | date], bytes], parse: Callable[[str], str | int | UUID | date], text: str
) -> bytes:
    return encode(parse(text))


def _convert_cells(
    column: Column, cells: Sequence[str], convert: Callable[[str], bytes], places: Sequence[int], unit: str
) -> list[bytes]:
    converted = {}
    for cell in dict.fromkeys(cells):
        try:
            converted[cell] = convert(_text_of(cell, column))
        except (InvalidArgumentError, ValueError) as error:
            raise BadInput(f"{unit} {places[cells.index(cell)]}: key column {column.name!r}: {error}") from error
    return [converted[cell] for cell in cells]


def _text_of(cell: str, column: Column) -> str:
    """The text of a cell's JSON. Equal numbers have the same text."""
    if cell == "null":
        raise ValueError("it is empty or null; fill it in, or choose other columns")
    if column.type.name in ("float", "decimal"):
        digits = format(Decimal(cell.strip('"')), "f")
        return digits.rstrip("0").removesuffix(".") if "." in digits else digits
    if not cell.startswith('"'):
        return cell
    return str(json.loads(cell)) if "\\" in cell else cell[1:-1]
