"""Reads and writes rows as JSON Lines and CSV. An exported file that is read again gives the same keys, values and
expiry times.

The first character gives the format, because a row of JSON Lines begins with `{`. The first line of CSV, or the one
after Excel's `sep=`, has the names of the columns, from which the separator is found.
"""

from __future__ import annotations

import base64
import io
import json
import re
from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from json.encoder import encode_basestring
from typing import BinaryIO

from flotta_cluster.text_format import count
from flotta_runtime import library_errors

from flotta._core.plain_text import printable
from flotta.bulk.fields import BadInput, UnknownColumns
from flotta.bulk.json_text import parsed, syntax_hint
from flotta.bulk.mangled_cells import is_mangled, is_total
from flotta.bulk.rows import FIELDS, IGNORED, Row, checked_row, row_of
from flotta.bulk.splitting import (
    COMMENT,
    SEPARATOR_LINE,
    SEPARATORS,
    CsvSplitter,
    Dialect,
    Unquoted,
    quoted_cell,
    sniff_separator,
)
from flotta.bulk.text_lines import text_source
from flotta.models import Entry, Page

CSV_ROW_CHARS_MAX = 22_400_000  # enough for the largest value and key in base64
UNQUOTED_CHARS_MAX = 1 << 16  # of a row in JSON, which has a few strings and numbers
_PEEK_CHARS = 1 << 12
_FIELD_NAME = re.compile(r'"(\w+)"\s*:')
_ONE_PER_LINE = "; write one object per line: jq -c . FILE | flotta load -"
_EXPORTED = ("key", "value", "key_base64", "value_base64", "expire_time_ms")
_CONTROL = re.compile(r"[\x00-\x08\x0b\x0c\x0e-\x1f]")  # spreadsheets cut a cell at such a character
_UNNAMED = re.compile(r"^unnamed: \d+$")  # pandas' name for a column without one
_QUOTED_CELL = re.compile(r'[",;\r\n\t|]|^\s|\s$')

Lines = Iterator[tuple[int, str]]


def read_rows(file: io.BufferedReader, encoding: str = "utf-8", *, as_is: bool = False) -> Iterator[Row]:
    """The rows of a file, in order. `encoding` applies if the file has no byte order mark. `as_is`: accept suspicious
    rows without errors or warnings."""
    with text_source(file, encoding) as source:
        begin = source.peek(_PEEK_CHARS)
        content = begin.lstrip("\ufeff \t\r\n")
        if content.startswith("["):  # decided here, because an array may be one line of any length
            number = begin.count("\n", 0, len(begin) - len(content)) + 1
            advice = "write one object per line: jq -c '.[]' FILE | flotta load -"
            raise UnknownColumns(f"line {number} starts an array; {advice}", _FIELD_NAME.findall(content))
        lines = source.lines()
        for number, line in lines:
            content = line.strip().lstrip("\ufeff")
            if not content:
                continue
            everything = chain([(number, line)], lines)
            yield from (_json_rows if content.startswith("{") else _csv_rows)(everything, as_is)


def _json_rows(lines: Lines, as_is: bool) -> Iterator[Row]:
    for number, line in lines:
        text = line.strip().lstrip("\ufeff")  # joined files may have further byte order marks
        if not text:
            continue
        if len(text) > UNQUOTED_CHARS_MAX < sum(map(len, Unquoted(has_escapes=True).blocks(text))):
            problem = f"has more than {UNQUOTED_CHARS_MAX} characters outside strings, the limit"
            raise UnknownColumns(f"line {number} {problem}", _FIELD_NAME.findall(text[:_PEEK_CHARS]))
        try:
            fields = parsed(text)
        except json.JSONDecodeError as error:  # its own text counts lines from this one
            hint = syntax_hint(error) or (
                _ONE_PER_LINE if text == "{" or library_errors.is_extra_json(error.msg) else ""
            )
            problem = f"{library_errors.json_problem(error.msg)}, at character {error.colno}{hint}"
            raise BadInput(f"line {number} is not a JSON object: {problem}") from error
        except (ValueError, RecursionError) as error:
            raise BadInput(f"line {number} is not a JSON object: {error}") from error
        if not isinstance(fields, dict):
            raise BadInput(f"line {number} is not a JSON object")
        yield row_of(fields, number) if as_is else checked_row(fields, number, is_csv=False)


def _csv_rows(lines: Lines, as_is: bool) -> Iterator[Row]:
    reached, header = next(lines)
    if SEPARATOR_LINE.fullmatch(header.lstrip()):
        reached, header = next(lines, (reached + 1, ""))
    names, separator = _columns(header, reached)
    dialect = Dialect(separator, is_spaced=f"{separator} " in header)
    body = (text for _, text in lines)
    last_line = 0
    last = [""]
    for begins, _, cells in CsvSplitter(body, reached + 1, dialect, chars_max=CSV_ROW_CHARS_MAX):
        if any(cells) and not (len(cells) == 1 and cells[0].isspace()):  # spreadsheets may end with empty rows
            fields = _fields(names, cells, begins)
            yield row_of(fields, begins) if as_is else checked_row(fields, begins, is_csv=True)
            last_line = begins
            last = cells
    # A key such as `total` is an ordinary counter, and an export has no totals.
    if is_total(last) and not (as_is or last[0].islower() or "key_base64" in names):
        problem = f"line {last_line}: {last[0][:40]!r} looks like a total"
        raise BadInput(f"{problem}; remove the line, or add --as-is if it is a row")


def _columns(header: str, line: int) -> tuple[list[str], str]:
    """The names of the columns, and the separator."""
    separator = sniff_separator([header[:_PEEK_CHARS].replace('"', "")])
    _, _, cells = next(iter(CsvSplitter([header], line, Dialect(separator, is_spaced=True), strict=False)))
    names = [_UNNAMED.sub("", cell.strip().lower()) for cell in cells]
    known = {*FIELDS, *IGNORED, ""}
    if missing := [name for name in ("key", "value") if name not in names and f"{name}_base64" not in names]:
        problem = f"it has no {' or '.join(missing)} column: {printable(header.strip())[:60]!r}"
        advice = "if it is a title or a comment, remove it"
        columns = [cell.strip(' "\r\n') for cell in re.split(f"[{SEPARATORS}]", header[:_PEEK_CHARS])]
        raise UnknownColumns(f"line {line} must be a header such as key,value, but {problem}; {advice}", columns)
    if unknown := [cell.strip() for cell, name in zip(cells, names, strict=True) if name not in known]:
        listed = ", ".join(repr(cell[:40]) for cell in unknown[:5]) + (", ..." if unknown[5:] else "")
        problem = f"unknown column{'s' * (len(unknown) > 1)} {listed}"
        raise UnknownColumns(f"line {line}: {problem}; the valid columns are {', '.join(FIELDS)}", cells)
    if twice := [name for name in sorted(known - {""}) if names.count(name) > 1]:
        raise BadInput(f"line {line}: the column {twice[0]} appears twice")
    return names, separator


def _fields(names: list[str], cells: list[str], line: int) -> dict[str, str]:
    """The cells of a row by their columns. An empty cell counts as missing, except for a value. Spreadsheets omit empty
    cells at the end of a row, and pandas adds a first column without a name for the row numbers."""
    value_at = min(names.index(name) for name in ("value", "value_base64") if name in names)
    if len(cells) <= value_at or any(cells[len(names) :]):
        problem = f"line {line} has {count(len(cells), 'cell')}, but the header has {len(names)} columns"
        if cells[0].startswith(("#", "//")):
            problem += "; if it is a comment, remove it"
        elif len(cells) > len(names):
            problem += "; quote any cell that contains the separator, with no space before the opening quote"
        raise BadInput(problem)
    fields = {name: cell for name, cell in zip(names, cells, strict=False) if cell}
    if not names[0]:
        fields.pop("", None)
    if "" in fields:
        raise BadInput(f"line {line}: the cell {fields[''][:40]!r} is in a column that has no name")
    if "value_base64" not in fields:
        fields.setdefault("value", "")
    return fields


def json_line(entry: Entry, write_never: bool) -> str:
    expiry = f', "expire_time_ms": {entry.expire_time_ms}' if entry.expire_time_ms or write_never else ""
    return f"{{{_json_member('key', entry.key)}, {_json_member('value', entry.value)}{expiry}}}\n"


def _json_member(name: str, data: bytes) -> str:
    text = _text_of(data)
    return f'"{name}_base64": "{_base64(data)}"' if text is None else f'"{name}": {encode_basestring(text)}'


def csv_line(entry: Entry, write_never: bool) -> str:
    """A row below `CSV_HEADER`."""
    texts = []
    encoded = []
    for data, is_key in ((entry.key, True), (entry.value, False)):
        text = _text_of(data)
        plain = text is not None and not _CONTROL.search(text) and not is_mangled(text)
        plain = plain and not (is_key and COMMENT.match(text or ""))
        texts.append(_cell(text) if text is not None and plain else "")
        encoded.append("" if plain else _base64(data))
    expiry = str(entry.expire_time_ms) if entry.expire_time_ms or write_never else ""
    return ",".join([*texts, *encoded, expiry]) + "\n"


CSV_HEADER = ",".join(_EXPORTED) + "\n"
WRITERS: dict[str, tuple[str, Callable[[Entry, bool], str], str]] = {
    "json": ("", json_line, '{"incomplete'),
    "csv": (CSV_HEADER, csv_line, '"incomplete'),
}
"""For each format: the beginning of a file, the function that writes a row, and the end of an incomplete file, which
makes it invalid."""


def write_rows(
    pages: Iterable[Page], file: BinaryIO, form: str, on_progress: Callable[[int], None], write_never: bool
) -> int:
    """Write all pages in a format of WRITERS. Returns the number of rows. With `write_never`, a row that never expires
    gets an `expire_time_ms` of 0, so that a load does not give it a default TTL."""
    begin, line, _ = WRITERS[form]
    rows = 0
    file.write(begin.encode("utf-8"))
    for page in pages:
        file.write("".join(line(entry, write_never) for entry in page.entries).encode("utf-8"))
        rows += len(page.entries)
        on_progress(rows)
    return rows


def mark_unfinished(file: BinaryIO, form: str) -> None:
    """End an incomplete file that cannot be deleted, such as a pipe, so that no reader takes it for a complete one."""
    file.write(WRITERS[form][2].encode("utf-8"))


def _cell(text: str) -> str:
    return quoted_cell(text) if _QUOTED_CELL.search(text) else text


def _text_of(data: bytes) -> str | None:
    try:
        return data.decode("utf-8")
    except UnicodeDecodeError:
        return None


def _base64(data: bytes) -> str:
    return base64.b64encode(data).decode("ascii")
