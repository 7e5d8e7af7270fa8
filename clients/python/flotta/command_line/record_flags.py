"""The flags of `flotta load` that describe a file of records, and the listing of its columns."""

from __future__ import annotations

import csv
import re
import shlex
from collections.abc import Sequence
from typing import Annotated

from flotta_cluster.text_format import count
from typer import Option

from flotta._core.plain_text import printable
from flotta.bulk.records.inference import Column
from flotta.bulk.records.options import ROW_NUMBER, TIME_TYPES, TYPE_NAMES, ColumnType
from flotta.command_line.support import Exit, fail

Key = Annotated[
    str | None,
    Option("--key", metavar="COLUMN,...", help="Load records, with these columns as the key; $row numbers them."),
]
Tag = Annotated[str, Option("--tag", metavar="COLUMN", help="Start each key with this column as its tag.")]
Types = Annotated[
    list[str] | None,
    Option("--type", metavar="COLUMN=TYPE", help="Override a column's type, as in zip=str or day=date:%d/%m/%Y."),
]
Nulls = Annotated[list[str] | None, Option("--null", metavar="TEXT", help="A cell that is null in every column.")]
Separator = Annotated[
    str, Option("--separator", metavar="CHARACTER", help="Column separator, or `tab`. Default: detected.")
]
DecimalMark = Annotated[
    str, Option("--decimal", metavar="MARK", help="Decimal point or comma; also allows thousands separators.")
]
HeaderLine = Annotated[
    int, Option("--header-line", metavar="NUMBER", min=0, help="The line with the column names; 0 detects it.")
]
NoQuotes = Annotated[bool, Option("--no-quotes", help="Read quotes in CSV as ordinary characters.")]

_DECLARATION = re.compile(rf"(?P<column>.+?)=(?P<type>{'|'.join(TYPE_NAMES)})(?::(?P<format>.+))?", re.DOTALL)


def parse_key(text: str) -> tuple[str, ...]:
    """A name that contains a comma is quoted as in CSV."""
    cells = next(csv.reader([" ".join(text.splitlines())], skipinitialspace=True), [])
    names = tuple(cell.strip() for cell in cells)
    if not names or not all(names):
        fail(f"--key {text!r} has an empty name", Exit.USAGE, f"name the columns; put '{ROW_NUMBER}' in single quotes")
    return names


def parse_types(declarations: Sequence[str]) -> dict[str, ColumnType]:
    types = {}
    for text in declarations:
        match = _DECLARATION.fullmatch(text)
        if match is None:
            hint = f"the types are {', '.join(TYPE_NAMES)}; repeat --type for each column"
            fail(f"--type {text!r} is not COLUMN=TYPE", Exit.USAGE, hint)
        if match["format"] and match["type"] not in TIME_TYPES:
            fail(f"--type {text!r} has a format", Exit.USAGE, f"only {', '.join(TIME_TYPES)} take one")
        if match["column"] in types:
            fail(f"--type names {match['column']!r} twice", Exit.USAGE, "omit one of them")
        types[match["column"]] = ColumnType(match["type"], match["format"] or "")
    return types


def parse_separator(text: str) -> str:
    if text in ("tab", r"\t"):
        return "\t"
    if len(text) > 1 or text in ('"', "\r", "\n"):
        fail(f"--separator {text!r} is not valid", Exit.USAGE, "pass one character other than a quote, or `tab`")
    return text


def parse_decimal_mark(text: str) -> str:
    if text not in ("", ".", ","):
        fail(f"--decimal {text!r} is not valid", Exit.USAGE, "pass a point or a comma")
    return text


def format_columns(columns: Sequence[Column]) -> list[str]:
    """One line for each column."""
    names = [printable(column.name[:60]) for column in columns]
    name_width = max(map(len, names), default=0)
    type_width = max((len(column.type.name) for column in columns), default=0)
    lines = []
    for name, column in zip(names, columns, strict=True):
        details = [count(column.nulls, "null")] if column.nulls else []
        if column.note:
            details.append(printable(column.note))
        lines.append(f"{name:<{name_width}}  {column.type.name:<{type_width}}  {'; '.join(details)}".rstrip())
    return lines


def column_report(column: Column) -> dict[str, str | int]:
    return {"name": column.name, "type": column.type.name, "nulls": column.nulls, "note": column.note}


def suggest_key(command: Sequence[str], columns: Sequence[str]) -> str:
    """The hint for a file of records that was given without --key."""
    names = [name for name in columns if name and "," not in name and len(name) <= 60]
    ids = [name for name in names if name.lower() in ("id", "key")]
    example = (ids + names)[0] if len(names) > 1 else "COLUMN"  # a single name may be a title
    words = shlex.join([*command, "--key", example])
    return f"to store each record as JSON, name the columns that identify it: {words}"
