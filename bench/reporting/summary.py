"""Writes the figures of docs/performance.md and the README from the tables of bench/figures.md, so that each figure has
one source.

Everything between two marks of a page is written here:

    <!-- results: core -->
    …
    <!-- end of results -->

Figures that were never measured are left out. A test checks that both pages agree with the tables.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase
from itertools import zip_longest

MARKED = re.compile(r"(<!-- results: ([\w-]+) -->\n).*?(<!-- end of results -->)", re.DOTALL)
MEASURED = re.compile(r"^Measured on (\S+), (.*)$", re.MULTILINE)
NOTHING = "Not measured yet."
EARLIER_TEXTS = {
    "RSS MB": "memory MB",
    "100 keys before the queue": "a scan of 100 keys before the queue",
    "a look into the empty queue, after all jobs ÷ after the first thousand": (
        "time to find the queue empty, after all jobs ÷ after the first thousand"
    ),
    "kill (the slowest shard the victim led)": "slowest shard of each killed node",
}
"""Cells in results of earlier releases, and what they are called now."""


@dataclass(frozen=True)
class Row:
    """A row of a table, with the table's header."""

    header: list[str]
    cells: list[str]

    def figure(self, column: str) -> str:
        """The cell in the column whose header begins like this, without its spread."""
        for name, cell in zip(self.header, self.cells, strict=True):
            if name.startswith(column):
                return cell.partition(" (")[0]
        raise ValueError(f"no column {column!r} in {self.header}")


Show = Callable[[Sequence[Row]], str]


@dataclass(frozen=True)
class Look:
    """Selects rows of a section by their first cells, which may contain `*`, and formats a figure from them."""

    section: str
    row: tuple[str, ...]
    show: Show


@dataclass(frozen=True)
class Grid:
    """A table of a page. None is an empty cell."""

    header: Sequence[str]
    rows: Mapping[str, Sequence[Look | None]]
    lead: str = ""


@dataclass(frozen=True)
class Sentence:
    """A text with a `{}` for each figure."""

    text: str
    looks: Sequence[Look]


class Figures:
    """The tables of bench/figures.md, by section."""

    def __init__(self, page: str) -> None:
        parts = re.split(r"(?m)^### (.*)$", page)
        self._sections = dict(zip(parts[1::2], parts[2::2], strict=True))
        self._rows = {name: list(_rows(text)) for name, text in self._sections.items()}

    def shown(self, look: Look | None) -> str:
        """The formatted figure; empty if there is no such row."""
        if look is None:
            return ""
        found = [
            row
            for row in self._rows.get(look.section, [])
            if len(row.cells) > len(look.row) and all(map(fnmatchcase, row.cells, look.row))
        ]
        return look.show(found) if found else ""

    def measured(self, sections: Sequence[str]) -> str:
        """When and on which machines these sections were measured."""
        days: dict[str, list[str]] = {}
        for name in dict.fromkeys(sections):
            for day, machine in MEASURED.findall(self._sections.get(name, "")):
                days.setdefault(re.sub(r", kernel [^)]*", "", machine), []).append(day)
        return " ".join(f"Measured on {' and '.join(sorted(set(each)))}, {machine}" for machine, each in days.items())


def _rows(text: str) -> Sequence[Row]:
    found, header = list[Row](), list[str]()
    for line in text.splitlines():
        if not line.startswith("|"):
            header = []
            continue
        texts = [cell.strip() for cell in line.strip("|").split("|")]
        cells = [EARLIER_TEXTS.get(cell, cell) for cell in texts]
        if not header:
            header = cells
        elif set(line) != {"|", "-"}:
            found.append(Row(header, cells))
    return found


def block(figures: Figures, parts: Sequence[Grid | Sentence]) -> str:
    """Tables and sentences, with the date and machine of their measurement."""
    made = [(text, measured) for text, measured in (_made(figures, part) for part in parts) if text]
    lines: list[str] = []
    for (text, measured), following in zip_longest(made, made[1:]):
        lines.append(text)
        if measured and (following is None or following[1] != measured):
            lines.append(measured)
    return "\n\n".join(lines) or NOTHING


def _made(figures: Figures, part: Grid | Sentence) -> tuple[str, str]:
    if isinstance(part, Sentence):
        shown = [figures.shown(look) for look in part.looks]
        measured = figures.measured([look.section for look in part.looks])
        return (part.text.format(*shown), measured) if all(shown) else ("", "")
    rows = {name: [figures.shown(look) for look in looks] for name, looks in part.rows.items()}
    there = {name: cells for name, cells in rows.items() if any(cells)}
    if not there:
        return "", ""
    lines = [[*part.header], ["---"] * len(part.header), *([name, *cells] for name, cells in there.items())]
    text = "\n".join(_line(line) for line in lines)
    sections = dict.fromkeys(look.section for name in there for look in part.rows[name] if look is not None)
    return f"{part.lead}\n\n{text}" if part.lead else text, figures.measured([*sections])


def _line(cells: Sequence[str]) -> str:
    if set(cells) == {"---"}:
        return f"|{'---|' * len(cells)}"
    return "|" + "".join(f" {cell} |" if cell else " |" for cell in cells)


def filled(page: str, figures: Figures, blocks: Mapping[str, Sequence[Grid | Sentence]]) -> str:
    """The page with new text between its marks. KeyError for an unknown mark."""
    return MARKED.sub(lambda mark: f"{mark[1]}\n{block(figures, blocks[mark[2]])}\n\n{mark[3]}", page)
