"""Splits the body of a CSV file into rows, and decides which of them are records. Pure."""

from __future__ import annotations

import csv
import re
from collections import deque
from collections.abc import Iterator, Sequence
from itertools import chain, islice

from flotta_cluster.text_format import count

from flotta.bulk.fields import BadInput
from flotta.bulk.formats import Lines, explain_csv_error
from flotta.bulk.formulas import unescape
from flotta.bulk.records.cells import MISSING, TEXT, shape_of
from flotta.bulk.records.chunks import CHUNK_CHARS, CHUNK_RECORDS
from flotta.bulk.records.csv_layout import CsvHeader, csv_reader
from flotta.bulk.records.csv_warnings import FOOTER_ROWS, CsvRow, footer_start, warn_about_footer, warn_about_totals
from flotta.bulk.records.options import RecordOptions
from flotta.bulk.row_warnings import WarningSummary

_LINE_BREAK = re.compile(r"[\r\n]+")
_QUOTES_ADVICE = "if quotes are ordinary characters in this file, pass --no-quotes"


def without_last(lines: Lines, number: int) -> Lines:
    held = deque(islice(lines, number))
    for line in lines:
        held.append(line)
        yield held.popleft()


def repeats_header(cells: Sequence[str], names: list[str]) -> bool:
    return cells[0].lstrip("\ufeff") == names[0] and list(cells[1:]) == names[1:]


class CsvRowReader:
    """The rows below the header, all as wide as the header."""

    def __init__(
        self, sample: Sequence[str], rest: Lines, header: CsvHeader, options: RecordOptions, warnings: WarningSummary
    ) -> None:
        first_lines = sample[header.last_line :]
        self._body = chain(first_lines, (text for _, text in rest))
        self._header = header
        self._warnings = warnings
        self._options = options
        self._is_list_of_text = len(header.cells) == 1 and _has_text(first_lines, header.cells[0])
        self._named_width = max(position for position, cell in enumerate(header.cells, start=1) if cell.strip())
        self._chunk_chars = 0
        self._last_line = header.last_line
        self._empty_line = 0  # the first row of empty cells since the last record

    def chunks(self) -> Iterator[tuple[list[int], list[list[str]]]]:
        """Rows, and the line where each starts."""
        tail = deque[CsvRow](maxlen=FOOTER_ROWS)
        for places, rows in self._read_chunks():
            warn_about_totals([cells[0] for cells in rows], places, self._warnings)
            tail.extend(map(CsvRow, places[-FOOTER_ROWS:], rows[-FOOTER_ROWS:]))
            yield places, rows
        if start := footer_start(tail):
            warn_about_footer(start, self._last_line + self._options.skip_last, self._warnings)

    def _read_chunks(self) -> Iterator[tuple[list[int], list[list[str]]]]:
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
                if self._options.unescape:
                    cells[:] = map(unescape, cells)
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
        self._last_line = line - 1
        if rows:
            yield places, rows

    def _counted_lines(self) -> Iterator[str]:
        for text in self._body:
            self._chunk_chars += len(text)
            yield text

    def _is_record(self, cells: list[str], line: int) -> bool:
        if not any(map(str.strip, cells)):
            return self._is_empty_record(cells, line)
        if self._empty_line:
            text = "skipped, because its cells are empty; --keep-empty stores a record of nulls"
            self._warnings.add(self._empty_line, ("empty", text))
            self._empty_line = 0
        names = self._header.cells
        if self._options.keep_headers or not repeats_header(cells, names):
            return True
        if self._is_list_of_text and cells == names:
            self._warnings.add(line, ("like-header", "read as a record, although it equals the header"))
            return True
        text = "skipped, because it repeats the header; --keep-headers stores it"  # as in files that were joined
        self._warnings.add(line, ("header", text))
        return False

    def _is_empty_record(self, cells: list[str], line: int) -> bool:
        if max(len(cells), 1) != len(self._header.cells):
            return False
        if self._options.keep_empty:
            return True
        if self._options.is_numbered_only:  # otherwise it has no key, so it cannot be a record
            self._empty_line = self._empty_line or line
        return False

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
        names = "--columns" if self._options.columns else f"the header in line {self._header.line}"
        problem = f"line {line} has {count(len(cells), 'cell')}, but {names} has {width}"
        if any(map(str.strip, cells[width:])):
            advice = f"quote any cell that contains {self._header.separator!r}, or pass the right --header-line"
            raise BadInput(f"{problem}; {advice}")
        if 0 < len(cells) < self._named_width and not self._options.as_is:
            advice = "if it is a record whose last cells are empty, add --as-is; --skip-last omits a footer"
            raise BadInput(f"{problem}; {advice}")
        return cells[:width] + [""] * (width - len(cells))


def _has_text(lines: Sequence[str], name: str) -> bool:
    """Whether a single column has text besides its name."""
    cells = {line.strip('\ufeff" \r\n') for line in lines} - MISSING - {name}
    return not cells or TEXT in map(shape_of, cells)
