"""Finds the separator and the header of a CSV file in its first lines, and names its columns. Pure."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, replace

from flotta_cluster.text_format import count

from flotta.bulk.fields import BadInput
from flotta.bulk.formulas import unescape
from flotta.bulk.records.options import ROW_NUMBER, RecordOptions
from flotta.bulk.splitting import COLUMNS_MAX, SEPARATOR_LINE, SEPARATORS, BadCsv, CsvSplitter, Dialect, sniff_separator

SAMPLE_CHARS = 1 << 20
_HEADER_CHARS = 1 << 12
_QUOTED = re.compile(r'"[^"]*"')
_QUOTED_CELL = re.compile(rf'(?<![^{SEPARATORS}\r\n]) ?"(?:[^"]+|"")*+"?')
_CELL = re.compile(rf"[^{SEPARATORS}\r\n]+")
_UNINDEXABLE = re.compile(r"\.|^\$")  # in an index's path, a dot descends and `$` starts a built-in field


@dataclass(frozen=True, slots=True)
class CsvHeader:
    """The header of a CSV file, and the separator that was found with it."""

    line: int
    last_line: int
    """A quoted name may span lines. If the names are not in the file, this is the line before the records."""
    cells: list[str]
    separator: str
    is_spaced: bool
    """Whether a space follows each separator, which is then not part of the next cell."""

    @property
    def width(self) -> int:
        """The number of cells that are not empty."""
        return sum(bool(cell.strip()) for cell in self.cells)


def find_header(sample: Sequence[str], options: RecordOptions) -> CsvHeader:
    """Find the separator and the header line of a CSV file.

    `sample` has the first lines of the file. The header is the line that names the key's columns. Without such a
    line, it is the first one that is as wide as most.
    """
    if separator := options.separator or _declared_separator(sample):
        header = _header_for(separator, sample, options)
    else:
        header = _sniffed_header(sample, options)
    return _with_given_names(header, sample, options) if options.columns else header


def _sniffed_header(sample: Sequence[str], options: RecordOptions) -> CsvHeader:
    """BadInput if another separator fits too, because `csv.Sniffer` then chooses silently."""
    lines = sample[_skipped_lines(sample, options) :]
    start = next((number for number, line in enumerate(lines) if _names_key(line, options)), 0)
    rows = _outline(lines[start:], options)
    counts = Counter("".join(rows[:1]))
    separators = "".join(mark for mark in SEPARATORS if 0 < counts[mark] == len(options.columns) - 1) or SEPARATORS
    header = _header_for(sniff_separator(rows, separators), sample, options)
    is_one_column = len(header.cells) == 1
    if is_one_column:  # the separator was found in the text of its cells
        header = _header_for(",", sample, options)
    rows = _outline(sample[header.line - 1 :], options)[:2] or [""]
    for other in separators.replace(header.separator, ""):
        if other in rows[0] and (is_one_column or rows[0].count(other) == rows[-1].count(other)):
            choices = f"{header.separator!r} or {other!r}"
            raise BadInput(f"line {header.line}: the separator may be {choices}; pass --separator")
    return header


def _names_key(line: str, options: RecordOptions) -> bool:
    """Whether the line is probably the header, whatever its separator. Titles above it may have other separators."""
    cells = re.split(f"[{SEPARATORS}]", line[:_HEADER_CHARS].replace('"', ""))
    return _key_names(options) <= {field_name(cell).lower() for cell in cells}


def _key_names(options: RecordOptions) -> set[str]:
    return {field_name(name).lower() for name in options.key_columns if name != ROW_NUMBER}


def _outline(lines: Sequence[str], options: RecordOptions) -> list[str]:
    """The rows with `x` for each cell. `csv.Sniffer` would take apostrophes for quotes, and is slow on long cells."""
    text = "".join(line for line in lines if not (options.comment and line.startswith(options.comment)))[:SAMPLE_CHARS]
    rows = _CELL.sub("x", text if options.no_quotes else _QUOTED_CELL.sub("x", text)).splitlines()
    return [row[: 2 * COLUMNS_MAX] for row in rows if row]


def _header_for(separator: str, sample: Sequence[str], options: RecordOptions) -> CsvHeader:
    """With --columns, this is the first record."""
    rows = _split(sample, separator, options)
    if not rows and options.columns:
        return CsvHeader(len(sample) + 1, len(sample), list(options.columns), separator, False)
    if not rows:
        where = f" in line {options.first_line} or below" if options.first_line else ""
        raise BadInput(f"the file has no header{where}")
    if options.first_line or options.columns:
        return rows[0]
    wanted = _key_names(options)
    return (wanted and _header_with(rows, wanted)) or _first_full_row(rows)


def _with_given_names(first: CsvHeader, sample: Sequence[str], options: RecordOptions) -> CsvHeader:
    missing = len(options.columns) - len(first.cells)
    if missing < 0 or (missing and not options.as_is):
        problem = f"line {first.line} has {count(len(first.cells), 'cell')}, but --columns has {len(options.columns)}"
        advice = "add --as-is if its last cells are empty" if missing > 0 else "name every column"
        raise BadInput(f"{problem}; {advice}, or see --skip-first and --separator")
    skipped = _skipped_lines(sample, options)
    unquoted = _QUOTED.sub("_", "".join(sample[skipped:]))
    is_spaced = first.is_spaced and unquoted.count(first.separator) == unquoted.count(f"{first.separator} ")
    return replace(first, last_line=skipped, cells=list(options.columns), is_spaced=is_spaced)


def titles_above(header: CsvHeader, sample: Sequence[str], comment: str) -> list[int]:
    """The numbers of the lines above the header that have content."""
    above = enumerate(sample[: header.line - 1], start=1)
    lines = [(number, line) for number, line in above if not (comment and line.startswith(comment))]
    return [number for number, line in lines if line.strip(f"{SEPARATORS} \r\n") and not SEPARATOR_LINE.fullmatch(line)]


def field_name(cell: str) -> str:
    """The name of a column in a record, such that an index can refer to it."""
    words = cell.replace("\ufeff", "").split()
    return _UNINDEXABLE.sub("_", " ".join(words))


def field_names(header: CsvHeader) -> list[str]:
    """A distinct name for each column. One without a name is called `column_N`, and a repeated name gets a number."""
    given = [field_name(cell) for cell in header.cells]
    reserved = set(given)
    last_suffix: dict[str, int] = {}
    names = []
    for position, name in enumerate(given, start=1):
        base = name or f"column_{position}"
        is_taken = base in last_suffix or (not name and base in reserved)
        last_suffix.setdefault(base, 1)
        chosen = base
        while is_taken:
            last_suffix[base] += 1
            chosen = f"{base}_{last_suffix[base]}"
            is_taken = chosen in reserved
        reserved.add(chosen)
        names.append(chosen)
    return names


def _declared_separator(sample: Sequence[str]) -> str:
    declared = SEPARATOR_LINE.fullmatch(sample[0]) if sample else None
    return declared[1] if declared else ""


def _skipped_lines(sample: Sequence[str], options: RecordOptions) -> int:
    if options.first_line > 1:
        return options.first_line - 1
    return 1 if _declared_separator(sample) else 0


def _split(sample: Sequence[str], separator: str, options: RecordOptions) -> list[CsvHeader]:
    """The rows of the sample that have content, each as a possible header."""
    skipped = _skipped_lines(sample, options)
    may_be_spaced = separator != " "
    dialect = Dialect(separator, may_be_spaced, options.no_quotes, options.comment)
    rows = []
    try:
        for line, last_line, cells in CsvSplitter(sample[skipped:], skipped + 1, dialect, strict=False):
            unquoted = _QUOTED.sub("_", "".join(sample[line - 1 : last_line]))
            is_spaced = may_be_spaced and f"{separator} " in unquoted
            names = list(map(unescape, cells)) if options.unescape else cells
            row = CsvHeader(line, last_line, names, separator, is_spaced)
            if row.width:
                rows.append(row)
    except BadCsv:
        if not rows:  # a later row is reported when it is read
            raise
    return rows


def _header_with(rows: Sequence[CsvHeader], wanted: set[str]) -> CsvHeader | None:
    """The first row that has all wanted names, in any case. A title may have them too, but is clearly narrower."""
    named = [row for row in rows if wanted <= {name.lower() for name in field_names(row)}]
    if not named:
        return None
    widest = max(row.width for row in named)
    header = next(row for row in named if 2 * row.width > widest)
    for row in rows:
        if row.line < header.line and row.width >= max(header.width, 2):
            return None  # that is no title, so the names are probably the values of a record
    return header


def _first_full_row(rows: Sequence[CsvHeader]) -> CsvHeader:
    """Titles are narrower than the table, though a spreadsheet pads them with empty cells."""
    lengths = Counter(len(row.cells) for row in rows if len(row.cells) > 1)
    if not lengths:
        return rows[0]
    usual_length = lengths.most_common(1)[0][0]
    widest = max(row.width for row in rows if len(row.cells) == usual_length)
    for position, row in enumerate(rows):
        is_pandas_header = len(row.cells) == 2 and not row.cells[0]
        if 2 * row.width > widest or is_pandas_header:
            return row if _has_columns(rows[position + 1 :]) else rows[0]
    return rows[0]


def _has_columns(rows: Sequence[CsvHeader]) -> bool:
    """False for a single column of which a few cells contain the separator."""
    return 2 * sum(len(row.cells) > 1 for row in rows) > len(rows)
