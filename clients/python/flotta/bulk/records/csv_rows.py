"""Splits the body of a CSV file into rows, and decides which of them are records. Pure."""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Iterator, Sequence
from itertools import chain, islice
from operator import itemgetter

from flotta_cluster.text_format import count

from flotta.bulk.fields import BadInput
from flotta.bulk.formats import Lines
from flotta.bulk.formulas import unescape
from flotta.bulk.mangled_cells import is_total
from flotta.bulk.records.chunks import CHUNK_CHARS, CHUNK_RECORDS
from flotta.bulk.records.csv_doubts import FOOTER_ROWS, CsvRow, comment_mark, doubtful_start, footer_start, is_underline
from flotta.bulk.records.csv_layout import CsvHeader
from flotta.bulk.records.options import RecordOptions
from flotta.bulk.row_warnings import WarningSummary
from flotta.bulk.splitting import BadCsv, CsvSplitter, Dialect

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
        body = chain(sample[header.last_line :], map(itemgetter(1), rest))
        dialect = Dialect(header.separator, header.is_spaced, options.no_quotes, options.comment)
        self._splitter = CsvSplitter(body, header.last_line + 1, dialect)
        self._header = header
        self._warnings = warnings
        self._options = options
        self._named_width = max(position for position, cell in enumerate(header.cells, start=1) if cell.strip())
        self._empty_line = 0  # the first row of empty cells since the last record
        self._total: CsvRow | None = None  # the first record that looks like one

    def chunks(self) -> Iterator[tuple[Sequence[int], list[Sequence[str]]]]:
        """The line where each row of a chunk starts, and the cells of each column."""
        try:
            for records in self._chunks_of_records():
                places, _, rows = zip(*records, strict=True)
                yield places, list(zip(*rows, strict=True))
        except BadCsv as error:
            raise BadInput(f"{error} ({_QUOTES_ADVICE})") from error

    def _chunks_of_records(self) -> Iterator[list[tuple[int, int, list[str]]]]:
        splitter = self._splitter
        width = len(self._header.cells)
        is_doubtful = doubtful_start(self._header.cells[0]).match
        tail = deque[tuple[int, int, list[str]]](maxlen=FOOTER_ROWS)
        records = []
        chunk_end = CHUNK_CHARS
        follows_record = False
        for line, last_line, cells in splitter:
            if self._options.unescape:
                cells[:] = map(unescape, cells)
            if not follows_record or last_line > line or len(cells) != width or is_doubtful(cells[0]):
                follows_record = self._examine(cells, line, last_line)
                if not follows_record:
                    continue
            records.append((line, last_line, cells))
            if len(records) >= CHUNK_RECORDS or splitter.chars > chunk_end:
                tail.extend(records)
                yield records
                records = []
                chunk_end = splitter.chars + CHUNK_CHARS
        tail.extend(records)
        if not self._options.as_is:
            self._reject_summary(self._total, footer_start([CsvRow(*row) for row in tail]))
        if records:
            yield records

    def _examine(self, cells: list[str], line: int, last_line: int) -> bool:
        """Whether the row is a record. If so, it gets the width of the header."""
        if last_line > line:
            self._warn_about_stray_quotes(cells, line, last_line)
        if not self._is_record(cells, line):
            return False
        if len(cells) != len(self._header.cells):
            cells[:] = self._fitted(cells, line)
        if self._total is None and is_total(cells):
            self._total = CsvRow(line, last_line, cells)
        return True

    def _reject_summary(self, total: CsvRow | None, footer: CsvRow | None) -> None:
        if total is not None and (footer is None or total.line < footer.line):
            problem = f"line {total.line}: {total.cells[0][:40]!r} looks like a total"
            raise BadInput(f"{problem}; remove the line, or add --as-is if it is a record")
        if footer is not None:
            label = next(cell.strip() for cell in footer.cells if cell.strip())
            lines = self._splitter.last_line + self._options.skip_last - footer.line + 1
            problem = f"line {footer.line}: {label[:40]!r} looks like a total or a footnote"
            raise BadInput(f"{problem}; pass --skip-last {lines} to omit it, or --as-is if it is a record")

    def _is_record(self, cells: list[str], line: int) -> bool:
        if not any(map(str.strip, cells)):
            return self._is_empty_record(cells, line)
        if self._empty_line:
            text = "skipped, because its cells are empty; --keep-empty stores a record of nulls"
            self._warnings.add(self._empty_line, ("empty", text))
            self._empty_line = 0
        if line == self._header.last_line + 1 and is_underline(cells) and not self._options.as_is:
            raise BadInput(f"line {line} only underlines the header; remove it, or add --as-is if it is a record")
        names = self._header.cells
        mark = comment_mark(cells)
        if mark and (len(cells) != len(names) or not self._options.as_is):
            advice = " or --as-is if it is a record" if len(cells) == len(names) else ""
            raise BadInput(f"line {line} looks like a comment; pass --comment '{mark}' to omit such lines{advice}")
        if self._options.keep_headers or not repeats_header(cells, names):
            return True
        if self._options.skip_headers:
            return False
        advice = "pass --skip-headers if files were joined, or --keep-headers if it is a record"
        raise BadInput(f"line {line} repeats the header; {advice}")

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
        if cells and cells[0].startswith("#"):
            problem += "; if it is a comment, pass --comment '#'"
        if any(map(str.strip, cells[width:])):
            advice = f"quote any cell that contains {self._header.separator!r}, or pass the right --header-line"
            raise BadInput(f"{problem}; {advice}")
        if 0 < len(cells) < self._named_width and not self._options.as_is:
            advice = "if it is a record whose last cells are empty, add --as-is; --skip-last omits a footer"
            raise BadInput(f"{problem}; {advice}")
        return cells[:width] + [""] * (width - len(cells))
