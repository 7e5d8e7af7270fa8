"""What is known about a file of records before it is read. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from flotta.models import IndexInfo

ROW_NUMBER: Final = "$row"
"""A key column that every file has: the position of the record, from 1."""
TYPE_NAMES: Final = ("str", "int", "float", "bool", "date", "datetime", "naive_datetime", "uuid", "json")
TIME_TYPES: Final = ("date", "datetime", "naive_datetime")


@dataclass(frozen=True, slots=True)
class ColumnType:
    name: str
    """One of TYPE_NAMES."""
    time_format: str = ""
    """For `strptime`, if the cells are not in ISO 8601."""
    decimal_mark: str = ""
    """Of numbers. Empty: a point or a comma, and no thousands separators."""


@dataclass(frozen=True, slots=True)
class RecordOptions:
    key: tuple[str, ...]
    """The columns that make the key, after `tag`."""
    tag: str = ""
    types: Mapping[str, ColumnType] = field(default_factory=dict)
    nulls: frozenset[str] = frozenset()
    """Cells that are null in every column, besides empty ones."""
    separator: str = ""
    decimal_mark: str = ""
    header_line: int = 0
    encoding: str = "utf-8"
    as_is: bool = False
    """Accept short rows, and keys that a spreadsheet seems to have changed."""
    no_quotes: bool = False
    """A quote is an ordinary character, as in many files with tabs."""
    indexes: Sequence[IndexInfo] = ()
    """Those of the table. A column that does not fit one gets a warning."""

    @property
    def key_columns(self) -> tuple[str, ...]:
        """The columns of the key in their order, with that of the tag."""
        return (self.tag, *self.key) if self.tag else self.key
