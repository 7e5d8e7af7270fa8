"""Splits CSV into rows. Records of CSV and JSON are measured first, since parsing multiplies their size. Pure."""

from __future__ import annotations

import csv
import re
from array import array
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import accumulate
from typing import Final

from flotta_cluster.requests.request_limits import VALUE_BYTES_MAX
from flotta_runtime import library_errors

from flotta.bulk.fields import BadInput

COLUMNS_MAX: Final = 16_384  # as in Excel
SEPARATORS: Final = ",;\t|"
BLOCK_CHARS: Final = 1 << 18
COMMENT: Final = re.compile(r"(#|//)(?:\s|\Z)")
"""The start of a line that is probably a comment. `#1` and `#ff0000` are ordinary cells."""
SEPARATOR_LINE: Final = re.compile(r'"?sep=(.)"?[,;\t]*\r?\n?')  # Excel's own first line
_UNQUOTED_CHARS: Final = 1 << 13  # at once; the search for the end of a record stops after the block that has it
_DEPTH_CHANGES = bytes.maketrans(b"{}", b"\x01\xff")
_NOT_BRACES = bytes(byte for byte in range(256) if byte not in b"{}")


class BadCsv(BadInput):
    """A row of CSV has invalid quotes, or exceeds a limit."""


class Unquoted:
    """Removes what is between double quotes from a text that arrives in parts."""

    def __init__(self, *, has_escapes: bool) -> None:
        self._has_escapes = has_escapes
        self._quotes = 0
        self._open_escape = ""

    def blocks(self, text: str) -> Iterator[str]:
        for start in range(0, len(text), _UNQUOTED_CHARS):
            block = self._open_escape + text[start : start + _UNQUOTED_CHARS]
            if self._has_escapes:
                block = block.replace("\\\\", "").replace('\\"', "")
                self._open_escape = "\\" if block.endswith("\\") else ""
            parts = block.split('"')
            outside = parts[self._quotes % 2 :: 2]
            self._quotes += len(parts) - 1
            yield "".join(outside)


def escaped_size(data: bytes) -> int:
    """The size of JSON in which `\\u0000` counts as two bytes, like the other escapes."""
    return max(len(data) - 4 * data.count(b"\\u"), len(data) // 3)


class JsonExtent:
    """Finds out whether a JSON object that arrives in parts is complete."""

    def __init__(self) -> None:
        self._unquoted = Unquoted(has_escapes=True)
        self._depth = 0

    def ends_in(self, text: str) -> bool:
        for block in self._unquoted.blocks(text):
            changes = array("b", block.encode().translate(_DEPTH_CHANGES, _NOT_BRACES))
            if -self._depth in accumulate(changes):
                return True
            self._depth += block.count("{") - block.count("}")
        return False


@dataclass(frozen=True, slots=True)
class Dialect:
    """How the lines of a CSV file are split into cells."""

    separator: str
    is_spaced: bool = False
    """Whether a space follows each separator, which is then not part of the next cell."""
    no_quotes: bool = False
    comment: str = ""
    """The start of the lines that are omitted."""


def quoted_cell(text: str) -> str:
    return '"' + text.replace('"', '""') + '"'


def sniff_separator(lines: Sequence[str], separators: str = SEPARATORS) -> str:
    """The separator that two consecutive lines first agree on, or else the first one. The lines have no quotes.

    `csv.Sniffer` wants nine lines in ten to agree, so it would give up on a short table with a title or a footer.
    """
    for start in range(len(lines)):
        with suppress(csv.Error):
            return csv.Sniffer().sniff("\n".join(lines[start : start + 2]), separators).delimiter
    return separators[0]


class CsvSplitter:
    """The rows of CSV, each with its first and its last line. `lines` starts at `first_line`."""

    def __init__(
        self,
        lines: Iterable[str],
        first_line: int,
        dialect: Dialect,
        *,
        chars_max: int = VALUE_BYTES_MAX,
        strict: bool = True,
    ) -> None:
        self.chars = 0
        self.last_line = first_line - 1
        self._lines = lines
        self._dialect = dialect
        self._chars_max = chars_max
        self._strict = strict
        self._row_line = 0  # where the current row starts; 0 between rows

    def __iter__(self) -> Iterator[tuple[int, int, list[str]]]:
        csv.field_size_limit(max(csv.field_size_limit(), 2 * self._chars_max))  # so that `_check` refuses first
        reader = csv.reader(
            self._checked_lines(),
            delimiter=self._dialect.separator,
            skipinitialspace=self._dialect.is_spaced,
            quoting=csv.QUOTE_NONE if self._dialect.no_quotes else csv.QUOTE_MINIMAL,
            strict=self._strict,
        )
        try:
            for cells in reader:
                yield self._row_line, self.last_line, cells
                self._row_line = 0
        except csv.Error as error:
            raise BadCsv(f"line {self._row_line}: {_explain(error)}") from error

    def _checked_lines(self) -> Iterator[str]:
        comment = self._dialect.comment
        parts: list[str] = []
        unmeasured = 0
        size: _RowSize | None = None
        for text in self._lines:
            self.last_line += 1
            if not self._row_line:
                if comment and text.startswith(comment):
                    continue
                self._row_line = self.last_line
                parts.clear()
                unmeasured = 0
                size = None
            self.chars += len(text)
            unmeasured += len(text)
            parts.append(text)
            if unmeasured >= COLUMNS_MAX:  # a shorter row cannot exceed a limit
                size = size or _RowSize(self._dialect)
                size.add("".join(parts))
                self._check(size)
                parts.clear()
                unmeasured = 0
            yield text

    def _check(self, size: _RowSize) -> None:
        if size.chars > self._chars_max:
            problem = f"the row has more than {self._chars_max} characters, the limit"
            raise BadCsv(f"line {self._row_line}: {problem}; is a closing quote missing?")
        if size.cells > COLUMNS_MAX:
            raise BadCsv(f"line {self._row_line}: the row has more than {COLUMNS_MAX} cells, the limit")


class _RowSize:
    """Counts the cells and characters of a long row. A doubled quote is one character."""

    def __init__(self, dialect: Dialect) -> None:
        self.cells = 1
        self.chars = 0
        self._dialect = dialect
        self._unquoted = Unquoted(has_escapes=False)

    def add(self, text: str) -> None:
        self.chars += len(text) - text.count('""')
        blocks = [text] if self._dialect.no_quotes else self._unquoted.blocks(text)
        self.cells += sum(block.count(self._dialect.separator) for block in blocks)


def _explain(error: csv.Error) -> str:
    reason = str(error)
    if library_errors.is_unclosed_csv_quote(reason):
        return "the file ends inside a quoted cell; is it complete?"
    reason = reason.replace("\t", r"\t")
    return f"{reason}; a quote inside a quoted cell must be doubled"
