"""Reads records from CSV: once to find the type of each column, then from a spool to convert the cells."""

from __future__ import annotations

import difflib
import json
import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from decimal import Decimal
from itertools import chain, repeat
from json.encoder import encode_basestring
from typing import NamedTuple

from flotta.bulk.fields import BadInput
from flotta.bulk.formats import Lines
from flotta.bulk.mangled_cells import mangled_cells
from flotta.bulk.records.chunks import Chunk, ScannedFile
from flotta.bulk.records.csv_doubts import warn_about_escapes, warn_about_header
from flotta.bulk.records.csv_layout import SAMPLE_CHARS, CsvHeader, field_name, field_names, find_header, titles_above
from flotta.bulk.records.csv_rows import CsvRowReader, without_last
from flotta.bulk.records.inference import Column, ColumnProfile, infer_columns
from flotta.bulk.records.key_fields import NAMES_SHOWN, KeyField, encode_cells
from flotta.bulk.records.options import ROW_NUMBER, RecordOptions
from flotta.bulk.records.spellings import reject_twins
from flotta.bulk.records.spool import ChunkSpool
from flotta.bulk.row_warnings import WarningSummary

SAMPLE_LINES = 100
_JSON_LINE = re.compile(r'[\[ \t]*\{\s*"|\s*[\[{]+\s*\Z')


class _KeyPart(NamedTuple):
    """The column that has a part of the key. With a `field`, its cells are JSON objects that contain the part."""

    position: int
    field: KeyField | None

    def nested_cells(self, cells: Sequence[Sequence[str]], places: Sequence[int], done: int) -> list[str] | None:
        """The field's text in each row of a chunk that follows `done` records. None without a field."""
        if self.field is None:
            return None
        column = self.field.name.partition(".")[0]
        records = []
        for cell, line in zip(cells[self.position], places, strict=True):
            try:
                records.append({column: json.loads(cell, parse_float=Decimal)})
            except (ValueError, RecursionError) as error:
                raise BadInput(f"line {line}: {column} is not JSON, so it has no {self.field.name}") from error
        return self.field.cells_of(records, places, done)


def scan_csv(
    lines: Lines, options: RecordOptions, spool: ChunkSpool, on_progress: Callable[[int], None]
) -> ScannedFile:
    """Reads the whole file. `lines` starts at line 1."""
    if options.skip_last:
        lines = without_last(lines, options.skip_last)
    sample = take_sample(lines, options.first_line)
    outer_key = tuple(_json_column_of(name, options) or name for name in options.key_columns)
    header = find_csv_header(sample, replace(options, key=outer_key, tag=""))
    names = field_names(header)
    key_parts = [_key_part(name, header, names, options) for name in options.key_columns if name != ROW_NUMBER]
    key_positions = [part.position for part in key_parts]
    paths = {part.field.name for part in key_parts if part.field is not None}
    types = {
        name if name in paths else names[_position(name, header, names)]: declared
        for name, declared in options.types.items()
    }
    options = replace(options, types=types)
    expiry_field = names[_position(options.expire_from, header, names)] if options.expire_from else ""

    warnings = WarningSummary()
    if not options.first_line:
        for line in titles_above(header, sample, options.comment):
            text = f"skipped, because the header is line {header.line}; --header-line overrides that"
            warnings.add(line, ("title", text))
    reader = CsvRowReader(sample, lines, header, options, warnings)
    profiles = [ColumnProfile(name, options) for name in names]
    for places, cells in reader.chunks():
        for profile, column_cells in zip(profiles, cells, strict=True):
            profile.add(column_cells, places)
            if not options.unescape:
                warn_about_escapes(column_cells, places, warnings)
        if not options.as_is:
            for position in key_positions:
                _reject_mangled_keys(names[position], cells[position], places)
        nested = [part.nested_cells(cells, places, profiles[0].cells - len(places)) for part in key_parts]
        spool.append((places, cells, nested))
        on_progress(profiles[0].cells)
    if not options.unescape:
        warn_about_escapes(header.cells, [header.line] * len(names), warnings)
    if not options.header_line and not options.columns:
        warn_about_header(header, profiles, options, warnings)

    columns = infer_columns(profiles, header.separator, options)
    for position, column in enumerate(columns):
        if column.type.name == "float" and not column.is_declared and profiles[position].may_have_twins:
            reject_twins(column.name, ((places, cells[position]) for places, cells, _ in spool))
    stored = _stored_columns(columns, profiles, header, key_positions)
    key_columns = [columns[part.position] if part.field is None else part.field.column(options) for part in key_parts]
    return ScannedFile(
        columns=list(stored.values()),
        key_columns=key_columns,
        chunks=_convert(spool, stored, list(zip(key_positions, key_columns, strict=True)), options.nulls),
        warnings=warnings.lines(),
        expiry_field=expiry_field,
    )


def _json_column_of(path: str, options: RecordOptions) -> str:
    """The column `user` for the path `user.id`, if it is declared as JSON. Otherwise empty."""
    column, dot, _ = path.partition(".")
    return column if dot and column in options.types and options.types[column].name == "json" else ""


def _key_part(name: str, header: CsvHeader, names: Sequence[str], options: RecordOptions) -> _KeyPart:
    column = _json_column_of(name, options)
    if not column or name in header.cells:
        return _KeyPart(_position(name, header, names), None)
    return _KeyPart(_position(column, header, names), KeyField(name))


def _stored_columns(
    columns: Sequence[Column], profiles: Sequence[ColumnProfile], header: CsvHeader, key_positions: Sequence[int]
) -> dict[int, Column]:
    """By position, without the empty columns that spreadsheets add."""
    stored = {}
    for position, column in enumerate(columns):
        is_padding = not header.cells[position].strip() and profiles[position].missing[""] == profiles[position].cells
        if position in key_positions or not is_padding:
            stored[position] = _with_original_name(column, header.cells[position])
    return stored


def take_sample(lines: Lines, header_line: int) -> list[str]:
    sample = []
    chars = 0
    for number, text in lines:
        sample.append(text)
        chars += len(text)
        if number > header_line and (number >= header_line + SAMPLE_LINES or chars > SAMPLE_CHARS):
            break
    return sample


def find_csv_header(sample: Sequence[str], options: RecordOptions) -> CsvHeader:
    """BadInput if the layout is ambiguous, or the file is JSON."""
    header = find_header(sample, options)
    if not options.header_line:
        _reject_json(header, sample, options.skip_first)
    return header


def _reject_json(header: CsvHeader, sample: Sequence[str], skipped: int) -> None:
    """JSON below a comment or a code fence would otherwise be read as CSV."""
    last_line = header.line + 1 if len(header.cells) == 1 else header.line
    for number, text in enumerate(sample[skipped:last_line], start=skipped + 1):
        if _JSON_LINE.match(text):
            raise BadInput(f"line {number} looks like JSON; remove the comments or titles above it")


def _position(name: str, header: CsvHeader, names: Sequence[str]) -> int:
    """The column that the user means, by its name in the file or in the records."""
    wanted = field_name(name)
    same = [position + 1 for position, cell in enumerate(header.cells) if field_name(cell) == wanted]
    if len(same) > 1:
        raise BadInput(f"line {header.line}: columns {same[0]} and {same[1]} are both called {name!r}; rename one")
    if wanted in names:
        return names.index(wanted)
    other_case = [position for position, known in enumerate(names) if known.lower() == wanted.lower()]
    if len(other_case) == 1:
        return other_case[0]
    by_lower_case = {known.lower(): known for known in names}
    similar = difflib.get_close_matches(wanted.lower(), by_lower_case, n=1, cutoff=0.8)
    guess = f"; did you mean {by_lower_case[similar[0]]!r}?" if similar else ";"
    listed = ", ".join(repr(known[:40]) for known in names[:NAMES_SHOWN]) + (", ..." if names[NAMES_SHOWN:] else "")
    if header.last_line < header.line:
        raise BadInput(f"there is no column {name!r}{guess} --columns has {listed}")
    advice = "" if similar else "; if that is not the header, pass --header-line, or --columns if there is none"
    if header.cells[0].startswith("#"):
        advice += "; --comment '#' omits comments"
    raise BadInput(f"there is no column {name!r}{guess} the header in line {header.line} has {listed}{advice}")


def _with_original_name(column: Column, cell: str) -> Column:
    if column.name == cell.strip():
        return column
    origin = f"called {cell.strip()[:60]!r} in the file" if cell.strip() else "has no name in the file"
    return replace(column, note=f"{origin}; {column.note}" if column.note else origin)


def _reject_mangled_keys(name: str, cells: Sequence[str], places: Sequence[int]) -> None:
    for cell in mangled_cells(cells):
        if "e+" not in cell:  # R writes 100000 as 1e+05, which is exact
            raise BadInput(
                f"line {places[cells.index(cell)]}: {name} is {cell!r}, which looks like a key that a spreadsheet has "
                "changed; format the column as text, or add --as-is if the key is correct"
            )


def _convert(
    spool: ChunkSpool, columns: dict[int, Column], key: Sequence[tuple[int, Column]], nulls: frozenset[str]
) -> Iterator[Chunk]:
    """Convert the spooled cells to JSON. `key` has the position and the type of each part of the key."""
    labels = [f"{',' if at else '{'}{encode_basestring(column.name)}:" for at, column in enumerate(columns.values())]
    for places, cells, nested in spool:
        encoded = {at: encode_cells(column, cells[at], places, "line", nulls) for at, column in columns.items()}
        members = chain.from_iterable(zip(map(repeat, labels), encoded.values(), strict=True))
        values = list(map("".join, zip(*members, repeat("}"))))
        key_cells = [
            encoded[position] if texts is None else encode_cells(column, texts, places, "line")
            for (position, column), texts in zip(key, nested, strict=True)
        ]
        yield Chunk(places, values, key_cells)
