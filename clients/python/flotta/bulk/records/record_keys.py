"""Builds the keys of records. Pure.

One column gives its text. Several columns, a tag or the row number give a `flotta.key`. That has no floats, booleans or
times without a zone, so these become strings in it.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Sequence
from datetime import date, datetime
from decimal import Decimal
from functools import cache, partial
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
        convert: Callable[[str], bytes] = str.encode
        if len(options.key_columns) > 1:
            convert = cache(partial(_encoded_part, encode, _PART_PARSERS.get(column.type.name, str)))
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
    if "null" in cells:
        problem = "it is empty or null; fill it in, or choose other columns"
        raise BadInput(f"{unit} {places[cells.index('null')]}: key column {column.name!r}: {problem}")
    parts: list[bytes] = []
    try:
        for text in _texts_of(cells, column):
            parts.append(convert(text))  # noqa: PERF401  # its length says which cell has failed
    except (InvalidArgumentError, ValueError) as error:
        raise BadInput(f"{unit} {places[len(parts)]}: key column {column.name!r}: {error}") from error
    return parts


def _texts_of(cells: Sequence[str], column: Column) -> Iterable[str]:
    """The text of each cell's JSON. Equal numbers have the same text."""
    if column.type.name in ("float", "decimal"):
        return map(_shortest_number, cells)
    if column.type.name in ("int", "bool"):
        return cells
    if column.type.name == "json":
        return (json.loads(cell) if cell.startswith('"') else cell for cell in cells)
    texts: list[str] = json.loads(f"[{','.join(cells)}]")
    return texts


def _shortest_number(cell: str) -> str:
    digits = format(Decimal(cell.strip('"')), "f")
    return digits.rstrip("0").removesuffix(".") if "." in digits else digits
