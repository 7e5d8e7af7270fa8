"""Reads records from CSV: once to find the type of each column, then from a spool to convert the cells."""

from __future__ import annotations

import csv
import difflib
import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from itertools import chain, filterfalse
from json.encoder import encode_basestring

from flotta_cluster.text_format import count

from flotta.bulk.fields import BadInput
from flotta.bulk.formats import CELL_CHARS_MAX, Lines, explain_csv_error
from flotta.bulk.mangled_cells import is_mangled
from flotta.bulk.records.cells import MISSING, PLAIN_FLOAT, PLAIN_INT, json_encoder, shape_of
from flotta.bulk.records.chunks import CHUNK_CHARS, CHUNK_RECORDS, Chunk, ScannedFile
from flotta.bulk.records.csv_layout import CsvHeader, csv_reader, field_name, field_names, find_header, titles_above
from flotta.bulk.records.index_fit import index_warnings
from flotta.bulk.records.inference import Column, ColumnProfile, infer_columns
from flotta.bulk.records.options import ROW_NUMBER, TIME_TYPES, RecordOptions
from flotta.bulk.records.spool import ChunkSpool
from flotta.bulk.row_warnings import WarningSummary

SAMPLE_LINES = 100
SAMPLE_CHARS = 1 << 20
NAMES_SHOWN = 30
_JSON_LINE = re.compile(r'[\[ \t]*\{\s*"|\s*[\[{]+\s*\Z')
_LINE_BREAK = re.compile(r"[\r\n]+")
_QUOTES_ADVICE = "if quotes are ordinary characters in this file, pass --no-quotes"
_TOTAL_LABELS = ("total", "totals", "grand total", "sum")


def scan_csv(
    lines: Lines, options: RecordOptions, spool: ChunkSpool, on_progress: Callable[[int], None]
) -> ScannedFile:
    """Reads the whole file. `lines` starts at line 1."""
    csv.field_size_limit(CELL_CHARS_MAX)
    sample = _take_sample(lines, options.header_line)
    header = find_header(sample, options)
    if not options.header_line:
        _reject_json(header, sample)
    names = field_names(header)
    key_positions = [_position(name, header, names) for name in options.key_columns if name != ROW_NUMBER]
    types = {names[_position(name, header, names)]: declared for name, declared in options.types.items()}
    options = replace(options, types=types)

    warnings = WarningSummary()
    if not options.header_line:
        for line in titles_above(header, sample):
            text = f"skipped, because the header is line {header.line}; --header-line overrides that"
            warnings.add(line, ("title", text))
    body = chain(sample[header.last_line :], (text for _, text in lines))
    reader = _RowReader(body, header, warnings, pad_short_rows=options.as_is)
    profiles = [ColumnProfile(name, options) for name in names]
    last_row: tuple[int, list[str]] | None = None
    for places, rows in reader.chunks():
        last_row = (places[-1], rows[-1])
        cells = list(zip(*rows, strict=True))
        for profile, column_cells in zip(profiles, cells, strict=True):
            profile.add(column_cells, places)
        if not options.as_is:
            for position in key_positions:
                _reject_mangled_keys(names[position], cells[position], places)
        spool.append((places, cells))
        on_progress(profiles[0].cells)
    if last_row is not None:
        _warn_about_total(*last_row, warnings)

    columns = infer_columns(profiles, header.separator, options)
    _warn_about_missing_header(header, columns, warnings)
    stored = {}
    for position, column in enumerate(columns):
        is_padding = not header.cells[position].strip() and profiles[position].missing[""] == profiles[position].cells
        if position in key_positions or not is_padding:
            stored[position] = _with_original_name(column, header.cells[position])
    return ScannedFile(
        columns=list(stored.values()),
        key_columns=[columns[position] for position in key_positions],
        chunks=_convert(spool, stored, key_positions, options.nulls),
        warnings=[*warnings.lines(), *index_warnings(columns, profiles[0].cells, options.indexes)],
    )


def _take_sample(lines: Lines, header_line: int) -> list[str]:
    sample = []
    chars = 0
    for number, text in lines:
        sample.append(text)
        chars += len(text)
        if number > header_line and (number >= header_line + SAMPLE_LINES or chars > SAMPLE_CHARS):
            break
    return sample


def _reject_json(header: CsvHeader, sample: Sequence[str]) -> None:
    """JSON below a comment or a code fence would otherwise be read as CSV."""
    last_line = header.line + 1 if len(header.cells) == 1 else header.line
    for number, text in enumerate(sample[:last_line], start=1):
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
    advice = "" if similar else "; if that is not the header, pass --header-line"
    raise BadInput(f"there is no column {name!r}{guess} the header in line {header.line} has {listed}{advice}")


def _with_original_name(column: Column, cell: str) -> Column:
    if column.name == cell.strip():
        return column
    origin = f"called {cell.strip()[:60]!r} in the file" if cell.strip() else "has no name in the file"
    return replace(column, note=f"{origin}; {column.note}" if column.note else origin)


def _warn_about_total(line: int, cells: Sequence[str], warnings: WarningSummary) -> None:
    label = next(cell.strip() for cell in cells if cell.strip())
    if label.lower().removesuffix(":") in _TOTAL_LABELS:
        warnings.add(line, ("total", f"the last row starts with {label!r}, but it is read as a record like any other"))


def _warn_about_missing_header(header: CsvHeader, columns: Sequence[Column], warnings: WarningSummary) -> None:
    for cell, column in zip(header.cells, columns, strict=True):
        if column.type.name != "str" and shape_of(cell).type == column.type.name:
            warnings.add(
                header.line, ("no-header", f"read as the header, although {cell.strip()!r} looks like a value")
            )
            return


def _reject_mangled_keys(name: str, cells: Sequence[str], places: Sequence[int]) -> None:
    for cell in filter(is_mangled, dict.fromkeys(cells)):
        if "e+" not in cell:  # R writes 100000 as 1e+05, which is exact
            raise BadInput(
                f"line {places[cells.index(cell)]}: {name} is {cell!r}, which looks like a key that a spreadsheet has "
                "changed; format the column as text, or add --as-is if the key is correct"
            )


class _RowReader:
    """The rows below the header, all as wide as the header."""

    def __init__(
        self, body: Iterator[str], header: CsvHeader, warnings: WarningSummary, *, pad_short_rows: bool
    ) -> None:
        self._body = body
        self._header = header
        self._warnings = warnings
        self._pad_short_rows = pad_short_rows
        self._named_width = max(position for position, cell in enumerate(header.cells, start=1) if cell.strip())
        self._chunk_chars = 0

    def chunks(self) -> Iterator[tuple[list[int], list[list[str]]]]:
        """Rows, and the line where each starts."""
        header = self._header
        lines = self._counted_lines()
        reader = csv_reader(
            lines, header.separator, is_spaced=header.is_spaced, no_quotes=header.no_quotes, strict=True
        )
        width = len(header.cells)
        places: list[int] = []
        rows: list[list[str]] = []
        line = header.last_line + 1
        try:
            for cells in reader:
                if self._is_record(cells, line):
                    places.append(line)
                    rows.append(cells if len(cells) == width else self._fitted(cells, line))
                last_line = header.last_line + reader.line_num
                if last_line > line:
                    self._warn_about_stray_quotes(cells, line, last_line)
                line = last_line + 1
                if len(rows) >= CHUNK_RECORDS or (rows and self._chunk_chars > CHUNK_CHARS):
                    yield places, rows
                    places = []
                    rows = []
                    self._chunk_chars = 0
        except csv.Error as error:
            raise BadInput(f"line {line}: {explain_csv_error(error)} ({_QUOTES_ADVICE})") from error
        if rows:
            yield places, rows

    def _counted_lines(self) -> Iterator[str]:
        for text in self._body:
            self._chunk_chars += len(text)
            yield text

    def _is_record(self, cells: list[str], line: int) -> bool:
        if not any(map(str.strip, cells)):
            return False
        names = self._header.cells
        if cells[1:] == names[1:] and cells[0].lstrip("\ufeff") == names[0]:  # files that were joined
            self._warnings.add(line, ("header", "skipped, because it repeats the header"))
            return False
        return True

    def _warn_about_stray_quotes(self, cells: list[str], line: int, last_line: int) -> None:
        """Two stray quotes in a column make one valid cell of all the records between them."""
        separator = self._header.separator
        separators = len(self._header.cells) - 1
        lines = _LINE_BREAK.split(separator.join(cells))
        if separators and all(text.count(separator) == separators for text in lines):
            problem = f"a quoted cell continues to line {last_line}, but each of these lines looks like a record"
            self._warnings.add(line, ("quotes", f"{problem}; {_QUOTES_ADVICE}"))

    def _fitted(self, cells: list[str], line: int) -> list[str]:
        width = len(self._header.cells)
        problem = f"line {line} has {count(len(cells), 'cell')}, but the header in line {self._header.line} has {width}"
        if any(map(str.strip, cells[width:])):
            advice = f"quote any cell that contains {self._header.separator!r}, or pass the right --header-line"
            raise BadInput(f"{problem}; {advice}")
        if len(cells) < self._named_width and not self._pad_short_rows:
            raise BadInput(f"{problem}; if it is a record whose last cells are empty, add --as-is")
        return cells[:width] + [""] * (width - len(cells))


def _convert(
    spool: ChunkSpool, columns: dict[int, Column], key_positions: Sequence[int], nulls: frozenset[str]
) -> Iterator[Chunk]:
    members = [encode_basestring(column.name).replace("%", "%%") + ":%s" for column in columns.values()]
    template = "{" + ",".join(members) + "}"
    for places, cells in spool:
        encoded = {position: _encode(column, cells[position], places, nulls) for position, column in columns.items()}
        values = [template % row for row in zip(*encoded.values(), strict=True)]
        yield Chunk(places, values, [encoded[position] for position in key_positions])


def _encode(column: Column, cells: Sequence[str], places: Sequence[int], nulls: frozenset[str]) -> list[str]:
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
            raise BadInput(f"line {places[cells.index(cell)]}: {_misfit(column, cell)}") from error
    return list(map(converted.get, cells, cells))


def _misfit(column: Column, cell: str) -> str:
    problem = f"{column.name} is {cell[:40]!r}, which is not a valid {column.type.name}"
    if column.type.time_format:
        return f"{problem} in the format {column.type.time_format}"
    if column.type.name in TIME_TYPES:
        return f"{problem} in ISO 8601; add its format, as in --type COLUMN=date:%d/%m/%Y"
    return f"{problem}; if it means that there is no value, pass it with --null"
