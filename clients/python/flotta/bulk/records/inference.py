"""Chooses the type of each CSV column from all of its cells. Pure.

Invariant: every cell of a column fits the type that is inferred for it. Where the cells allow two readings with
different values, there is an error. Other columns decide nothing.
"""

from __future__ import annotations

import re
import shlex
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from itertools import filterfalse
from typing import NamedTuple

from flotta_cluster.text_format import count

from flotta.bulk.fields import BadInput
from flotta.bulk.records.cells import (
    AMOUNT,
    MISSING,
    OTHER_TIME,
    PLAIN_FLOAT,
    PLAIN_INT,
    PLAIN_TIMES,
    SHORT_OFFSET,
    Notation,
    Shape,
    shape_of,
)
from flotta.bulk.records.options import NUMBER_TYPES, ColumnType, RecordOptions

TEXT_CELLS_DECISIVE = 1_000
"""Once a column has this many cells of text, and they are the majority, its other cells are not examined."""
_POINTS = {Notation.POINT, Notation.POINT_OR_THOUSANDS}
_COMMAS = {Notation.COMMA, Notation.COMMA_OR_THOUSANDS}
_DATE_NAME = re.compile(r"(?:date|day|time|timestamp|(?:\b|_)at)\Z|\Adate", re.IGNORECASE)
_DAY_NUMBER = re.compile(r"[2-5][0-9]{4}(?:[.,][0-9]+)?")  # days since 1900, for the years 1954 to 2064
_DECIMALS = re.compile(r"[.,](\d*[1-9])(0*)(?![\deE])")
_MAY_END_IN_ZERO = re.compile(r"0(?![0-9])")
_PLAIN_CELLS = {
    Shape("float", Notation.POINT): PLAIN_FLOAT,
    Shape("int"): PLAIN_INT,
    **{Shape(type_name): pattern for type_name, pattern in PLAIN_TIMES.items()},
}
"""Once a column has a cell of this shape, the cells that match the pattern say nothing new about it."""
_DECIMAL_ADVICE = "pass --decimal . or --decimal , to name the decimal mark"


class Example(NamedTuple):
    """A cell that serves as an example in a message, and its line."""

    line: int
    cell: str

    def __str__(self) -> str:
        return f"line {self.line} has {self.cell!r}"


@dataclass(frozen=True, slots=True)
class Column:
    """A CSV column, and the type chosen for it."""

    name: str
    type: ColumnType
    nulls: int = 0
    note: str = ""
    """Why the type may not be the one that the user expects."""
    is_declared: bool = False


class ColumnProfile:
    """A summary of a column's cells, of constant size."""

    def __init__(self, name: str, options: RecordOptions) -> None:
        self.name = name
        self.cells = 0
        self.text_cells = 0
        self.missing = Counter[str]()
        self.examples: dict[Shape, Example] = {}  # the first cell of each shape
        self.has_respelled_times = False  # a column of times would lose spaces, or have its zones completed
        self._null_cells = MISSING | options.nulls
        self._decimal_mark = options.decimal_mark
        self._is_declared = name in options.types
        self._is_text = False
        self._decimals: set[int] = set()  # how many the cells have
        self._has_final_zero = False

    def add(self, cells: Sequence[str], lines: Sequence[int]) -> None:
        self.cells += len(cells)
        if self._is_text and self._null_cells.isdisjoint(cells):
            self.text_cells += len(cells)
            return
        counts = Counter(cells)
        for cell in self._null_cells & counts.keys():
            self.missing[cell] += counts.pop(cell)
        if self._is_text:
            self.text_cells += counts.total()
            return
        for cell in self._unusual(counts):
            text = cell.strip()
            self.has_respelled_times |= text != cell
            if text in self._null_cells:
                self.missing[text] += counts[cell]
                continue
            shape = shape_of(cell, self._decimal_mark)
            if shape not in self.examples:
                self.examples[shape] = Example(lines[cells.index(cell)], cell[:40])
            if shape.type == "str":
                self.text_cells += counts[cell]
            elif shape.type == "datetime" and SHORT_OFFSET.search(text):
                self.has_respelled_times = True
        if "float" in self.types and not self.text_cells:
            # Once the cells differ in their numbers of decimals, only a final zero can add anything.
            numbers = filter(_MAY_END_IN_ZERO.search, counts) if len(self._decimals) > 1 else counts
            for digits, zeros in set(_DECIMALS.findall(" ".join(numbers))):
                self._decimals.add(len(digits) + len(zeros))
                self._has_final_zero |= bool(zeros)
        if not self._is_declared:
            self._is_text = self.text_cells >= TEXT_CELLS_DECISIVE and self.is_mostly_text

    def _unusual(self, cells: Iterable[str]) -> Iterable[str]:
        """The cells without those that cannot change the result, which saves most of the time."""
        for shape, pattern in _PLAIN_CELLS.items():
            if shape in self.examples:
                return filterfalse(pattern.fullmatch, cells)
        return cells

    @property
    def has_decimals(self) -> bool:
        return bool(self._decimals)

    @property
    def may_have_twins(self) -> bool:
        """Whether two cells may differ only in zeros at their end."""
        return self._has_final_zero and len(self._decimals) > 1

    @property
    def is_mostly_text(self) -> bool:
        return 2 * self.text_cells > self.cells - self.missing.total()

    @property
    def types(self) -> set[str]:
        return {shape.type for shape in self.examples}

    @property
    def notations(self) -> set[Notation]:
        return {shape.notation for shape in self.examples}

    def example_of(self, notations: set[Notation]) -> Example:
        return min(example for shape, example in self.examples.items() if shape.notation in notations)


def infer_columns(profiles: Sequence[ColumnProfile], separator: str, options: RecordOptions) -> list[Column]:
    """Choose the type of each column from the profile of its cells.

    `options.types` has the names of the profiles. BadInput if a column of numbers is ambiguous.
    """
    columns = []
    for profile in profiles:
        declared = options.types.get(profile.name)
        if declared is not None:
            column = Column(profile.name, replace(declared, zone=options.zone), is_declared=True)
        elif options.zone is not None and profile.types - {"datetime"} == {"naive_datetime"}:
            column = Column(profile.name, ColumnType("datetime", zone=options.zone))
        else:
            column = _infer(profile, separator)
        if column.type.name in NUMBER_TYPES:
            _reject_ambiguous(profile, separator, options)
            column = replace(column, type=replace(column.type, decimal_mark=options.decimal_mark))
        columns.append(_with_nulls(column, profile, options))
    return columns


def _infer(profile: ColumnProfile, separator: str) -> Column:
    types = profile.types
    if types and types <= NUMBER_TYPES:
        return _infer_number(profile, separator)
    if not types or profile.is_mostly_text:
        return _text_column(profile, "")
    if OTHER_TIME in profile.examples:
        example = profile.examples[OTHER_TIME]
        return _text_column(profile, f"{example}, which is not ISO 8601; for dates, use --type COLUMN=date:FORMAT")
    if AMOUNT in profile.examples:
        return _text_column(profile, f"text, because {profile.examples[AMOUNT]}, with a unit")
    if len(types) == 1:
        return Column(profile.name, ColumnType(types.pop()))
    return _text_column(profile, _mixture(profile))


def _infer_number(profile: ColumnProfile, separator: str) -> Column:
    """For a column whose cells all look like numbers."""
    notations = profile.notations
    doubt = _number_doubt(profile, separator)
    if doubt and _may_be_text(profile, separator):
        return _text_column(profile, f"{doubt}; for numbers, {_DECIMAL_ADVICE}")
    if notations == {Notation.GROUPED_OR_ADDRESS}:
        return _text_column(profile, f"{profile.example_of(notations)}, like an IP address; for numbers, use --type")
    note = ""
    if notations & _COMMAS:
        note = f"{profile.example_of(_COMMAS)}, read with a decimal comma; for text, use --type"
    elif grouped := notations & {Notation.GROUPED, Notation.GROUPED_OR_ADDRESS}:
        note = f"{profile.example_of(grouped)}, read with thousands separators; for text, use --type"
    elif _DATE_NAME.search(profile.name) and _DAY_NUMBER.fullmatch(profile.example_of(notations).cell):
        note = f"{profile.example_of(notations)}; if that is a spreadsheet's date, save it as YYYY-MM-DD"
    return Column(profile.name, ColumnType("float" if "float" in profile.types else "int"), note=note)


def _text_column(profile: ColumnProfile, note: str) -> Column:
    return Column(profile.name, ColumnType("str"), note=note)


def _mixture(profile: ColumnProfile) -> str:
    """Names the cell that keeps a column from having another type."""
    texts = [example for shape, example in profile.examples.items() if shape.type == "str"]
    if texts:
        return f"text, because {min(texts)}; see --type and --null"
    first, *others = profile.examples
    other = next(shape for shape in others if shape.type != first.type and {shape.type, first.type} - NUMBER_TYPES)
    return f"text, because {profile.examples[first]} and {profile.examples[other]}"


def _may_be_text(profile: ColumnProfile, separator: str) -> bool:
    """Whether the cells may as well be lists such as `1,2`, addresses or phone numbers."""
    notations = profile.notations
    if Notation.THOUSANDS in notations:
        return True
    return Notation.COMMA in notations and (separator == "," or bool(notations & _POINTS))


def _number_doubt(profile: ColumnProfile, separator: str) -> str:
    """Why the numbers of a column cannot be read without --decimal. Empty if they can."""
    notations = profile.notations
    if Notation.THOUSANDS in notations:
        return f"{profile.example_of({Notation.THOUSANDS})}, with thousands separators"
    if notations & _POINTS and notations & _COMMAS:
        return f"{profile.example_of(_POINTS)}, but {profile.example_of(_COMMAS)}"
    if notations & _COMMAS and separator == ",":
        return f"{profile.example_of(_COMMAS)}, whose comma may be a decimal mark"
    if Notation.COMMA_OR_THOUSANDS in notations and Notation.COMMA not in notations:
        return f"{profile.example_of(_COMMAS)}, whose comma may mark decimals or thousands"
    if Notation.POINT_OR_THOUSANDS in notations and Notation.POINT not in notations:
        return f"{profile.example_of(_POINTS)}, whose point may mark decimals or thousands"
    return ""


def _reject_ambiguous(profile: ColumnProfile, separator: str, options: RecordOptions) -> None:
    """For a column of numbers."""
    name = profile.name
    notations = profile.notations
    if doubt := _number_doubt(profile, separator):
        raise BadInput(f"column {name!r}: {doubt}; {_DECIMAL_ADVICE}, or {_type_flag(name, 'str')} to keep the text")
    if name in options.types:
        return
    if Notation.COMMA in notations and separator != ";":  # the separator of the countries that write decimal commas
        doubt = f"{profile.example_of(_COMMAS)}, which may be a list of two numbers"
    elif Notation.EXPONENT_OR_ROUNDED in notations and not options.as_is:
        doubt = f"{profile.example_of({Notation.EXPONENT_OR_ROUNDED})}, which may be an id that was rounded"
    elif Notation.EXPONENT_OR_CODE in notations and not profile.has_decimals:
        doubt = f"{profile.example_of({Notation.EXPONENT_OR_CODE})}, which may be a code"
    if doubt:
        raise BadInput(f"column {name!r}: {doubt}; {type_advice(name)}")


def type_advice(name: str) -> str:
    return f"pass {_type_flag(name, 'float')} for numbers, or {_type_flag(name, 'str')} to keep the text"


def _type_flag(name: str, type_name: str) -> str:
    return shlex.join(["--type", f"{name}={type_name}"])


def _with_nulls(column: Column, profile: ColumnProfile, options: RecordOptions) -> Column:
    if column.type.name != "str":
        return replace(column, nulls=profile.missing.total())
    kept = Counter({cell: number for cell, number in profile.missing.items() if cell and cell not in options.nulls})
    column = replace(column, nulls=profile.missing.total() - kept.total())
    if kept and not column.note:
        cell, number = kept.most_common(1)[0]
        return replace(column, note=f"{cell} is text in {count(number, 'row')}; see --null")
    return column
