"""What the readers of CSV and JSON have in common. Pure.

Records are processed in chunks, column by column, so that most of the work runs inside the standard library's C code.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from flotta.bulk.records.inference import Column

CHUNK_RECORDS: Final = 2_000
CHUNK_CHARS: Final = 1 << 20


@dataclass(frozen=True, slots=True)
class Chunk:
    """Some consecutive records of a file: their places, values and key cells."""

    places: Sequence[int]
    """Where each record starts, in the file's `unit`."""
    values: Sequence[str]
    """The JSON object of each record."""
    key_cells: Sequence[Sequence[str]]
    """For each key column except the row number, the JSON of its cells."""


@dataclass(frozen=True, slots=True)
class ScannedFile:
    """A file that has been read once, so that its types are known."""

    columns: Sequence[Column]
    """For JSON, only the fields of the key."""
    key_columns: Sequence[Column]
    chunks: Iterator[Chunk]
    warnings: Sequence[str]
    unit: str = "line"
    """Records are counted instead of lines if a line has several."""
    expiry_field: str = ""
    """For CSV, the name that the column of `expire_from` has in the records."""
