"""Finds two cells of a column that differ only in zeros at their end, such as the versions 3.1 and 3.10."""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing

from flotta.bulk.fields import BadInput
from flotta.bulk.records.inference import Example, type_advice

_FRACTION = re.compile(r"(.*[.,]\d*[1-9])0*")


def reject_twins(name: str, chunks: Iterable[tuple[Sequence[int], Sequence[str]]]) -> None:
    """BadInput if reading the column as numbers would make two such cells equal. A chunk has lines and cells."""
    with closing(sqlite3.connect("")) as database:  # a temporary file, so that memory does not grow with the column
        database.execute("PRAGMA temp_store = FILE")
        database.execute("CREATE TABLE cells (number TEXT, cell TEXT, line INTEGER)")
        for lines, cells in chunks:
            database.executemany("INSERT INTO cells VALUES (?, ?, ?)", _fractions(lines, cells))
        twin = "SELECT number FROM cells GROUP BY number HAVING min(cell) != max(cell) ORDER BY min(line) LIMIT 1"
        spellings = f"SELECT min(line), cell FROM cells WHERE number = ({twin}) GROUP BY cell ORDER BY 1 LIMIT 2"
        examples = [Example(*row) for row in database.execute(spellings)]
    if examples:
        raise BadInput(f"column {name!r}: {examples[0]} and {examples[1]}, the same number; {type_advice(name)}")


def _fractions(lines: Sequence[int], cells: Sequence[str]) -> Iterator[tuple[str, str, int]]:
    first_lines = dict(zip(reversed(cells), reversed(lines), strict=True))
    for cell, line in first_lines.items():
        if match := _FRACTION.fullmatch(cell.strip()):
            yield match[1], match[0], line
