"""What is known about a file of records before it is read. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import tzinfo
from typing import Final

ROW_NUMBER: Final = "$row"
"""A key column that every file has: the position of the record, from `first_row`."""
TYPE_NAMES: Final = ("str", "int", "float", "decimal", "bool", "date", "datetime", "naive_datetime", "uuid", "json")
NUMBER_TYPES: Final = frozenset(("int", "float", "decimal"))
TIME_TYPES: Final = ("date", "datetime", "naive_datetime")


@dataclass(frozen=True, slots=True)
class ColumnType:
    """The type of a column, and how its cells are written."""

    name: str
    """One of TYPE_NAMES."""
    time_format: str = ""
    """For `strptime`, if the cells are not in ISO 8601."""
    decimal_mark: str = ""
    """Of numbers. Empty: a point or a comma, and no thousands separators."""
    zone: tzinfo | None = None
    """The time zone for `datetime` cells that have none."""


@dataclass(frozen=True, slots=True)
class RecordOptions:
    """The options that describe a file of records."""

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
    """Accept short rows, and what looks like a total, a comment, or a cell that a spreadsheet has changed."""
    no_quotes: bool = False
    """A quote is an ordinary character, as in many files with tabs."""
    columns: tuple[str, ...] = ()
    """The names of the columns of a file without a header."""
    skip_first: int = 0
    skip_last: int = 0
    """Numbers of lines, including empty ones."""
    zone: tzinfo | None = None
    keep_empty: bool = False
    """A row of empty cells is a record."""
    keep_headers: bool = False
    """A row that repeats the header is a record."""
    skip_headers: bool = False
    """A row that repeats the header is omitted."""
    comment: str = ""
    """The start of the lines that are omitted."""
    unescape: bool = False
    first_row: int = 1
    expire_from: str = ""
    """The column with the time from which `ttl_ms` counts. Without one, it counts from the time of loading."""
    ttl_ms: int = 0

    @property
    def first_line(self) -> int:
        """Where the table starts, apart from empty lines. 0: it must be detected."""
        return self.skip_first + 1 if self.skip_first else self.header_line

    @property
    def csv_flags(self) -> list[str]:
        """The flags in use that apply only to CSV."""
        values = {
            "--null": self.nulls,
            "--separator": self.separator,
            "--decimal": self.decimal_mark,
            "--header-line": self.header_line,
            "--no-quotes": self.no_quotes,
            "--columns": self.columns,
            "--skip-first": self.skip_first,
            "--skip-last": self.skip_last,
            "--zone": None if self.expire_from else self.zone,
            "--keep-empty": self.keep_empty,
            "--keep-headers": self.keep_headers,
            "--skip-headers": self.skip_headers,
            "--comment": self.comment,
            "--unescape": self.unescape,
        }
        return [flag for flag, value in values.items() if value]

    @property
    def is_numbered_only(self) -> bool:
        return self.key_columns == (ROW_NUMBER,)

    @property
    def key_columns(self) -> tuple[str, ...]:
        """The columns of the key in their order, with that of the tag."""
        return (self.tag, *self.key) if self.tag else self.key
