"""Finds the lines of a CSV file that may not be records: headers, totals, comments and footnotes. Pure."""

from __future__ import annotations

import re
from collections.abc import Sequence
from itertools import pairwise
from typing import Final, NamedTuple

from flotta.bulk.formulas import ESCAPED
from flotta.bulk.mangled_cells import TOTAL
from flotta.bulk.records.cells import MISSING, shape_of
from flotta.bulk.records.csv_layout import CsvHeader
from flotta.bulk.records.inference import ColumnProfile
from flotta.bulk.records.options import NUMBER_TYPES, RecordOptions
from flotta.bulk.row_warnings import WarningSummary
from flotta.bulk.splitting import COMMENT

FOOTER_ROWS: Final = 20
_FOOTNOTE = re.compile(r"[#*©(\[]|[\w ]{1,30}:(?:\s|\Z)|(?:\S+\s+){3}\S")
_COLUMNS_ADVICE = "if the file has no header, name its columns with --columns"


class CsvRow(NamedTuple):
    """The cells of one CSV row, and its line number."""

    line: int
    last_line: int
    cells: Sequence[str]


def warn_about_header(
    header: CsvHeader, profiles: Sequence[ColumnProfile], options: RecordOptions, warnings: WarningSummary
) -> None:
    """The first record of a file without a header would be lost."""
    is_confirmed = not options.is_numbered_only
    for cell, profile in zip(header.cells, profiles, strict=True):
        if not profile.types or profile.is_mostly_text or cell.strip() in MISSING | options.nulls:
            continue
        type_name = shape_of(cell, options.decimal_mark).type
        if type_name == "str":
            is_confirmed = True
        elif type_name in profile.types or (type_name in NUMBER_TYPES and profile.types & NUMBER_TYPES):
            problem = f"read as the header, although {cell.strip()!r} looks like a value"
            warnings.add(header.line, ("no-header", f"{problem}; {_COLUMNS_ADVICE}"))
            return
    if not is_confirmed:
        problem = f"read as the header, which --header-line {header.line} confirms"
        warnings.add(header.line, ("no-header", f"{problem}; {_COLUMNS_ADVICE}"))


def doubtful_start(first_name: str) -> re.Pattern[str]:
    """A pattern that matches the first cell of every row that is empty, a comment, a total, or a copy of a header with
    this first name. Other rows need none of these checks."""
    header = rf"\ufeff*{re.escape(first_name)}\Z"
    return re.compile(rf"\s*\Z|{COMMENT.pattern}|(?i:{TOTAL.pattern})\Z|{header}")


def is_underline(cells: Sequence[str]) -> bool:
    """Whether the row is the line of dashes that sqlcmd, psql and Markdown put below a header."""
    return any("--" in cell for cell in cells) and not "".join(cells).strip("-+: ")


def comment_mark(cells: Sequence[str]) -> str:
    """Empty unless the row looks like a comment."""
    match = COMMENT.match(cells[0])
    return match[1] if match else ""


def footer_start(rows: Sequence[CsvRow]) -> CsvRow | None:
    """The first of the totals and footnotes that end these rows."""
    start = None
    for previous, row in reversed(list(pairwise(rows))):
        filled = [cell.strip() for cell in row.cells if cell.strip()]
        if not filled:
            continue
        is_set_apart = row.line > previous.last_line + 1
        is_footnote = bool(_FOOTNOTE.match(filled[0]))
        if TOTAL.fullmatch(filled[0]):
            start = row
        elif len(filled) > 1:
            break
        elif is_footnote and (is_set_apart or len(row.cells) > 1):
            start = row
        elif len(row.cells) == 1:
            break
        elif is_set_apart and " " in filled[0]:
            start = row
    return start


def warn_about_escapes(cells: Sequence[str], places: Sequence[int], warnings: WarningSummary) -> None:
    if "'" not in "".join(cells):  # the usual case, decided without the slow pattern
        return
    for line, cell in zip(places, cells, strict=True):
        if ESCAPED.match(cell):
            advice = "if it only escapes a formula, as in a file from `flotta export`, pass --unescape"
            warnings.add(line, ("escaped", f"{cell[:40]!r} keeps its apostrophe; {advice}"))
