"""What a client has learned about its indexes, and the warnings that report it.

The state belongs to the client, because programs make a new table handle for each request. Threads share it without a
lock: a race only repeats a lookup or a warning.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final
from weakref import WeakKeyDictionary

from flotta._core.caller_warnings import warn
from flotta._warning_types import WarningCode
from flotta.errors import IndexWarning

_ENTRIES_MAX: Final = 1_024


@dataclass
class AuditFinding:
    """The result of a lookup, which queries repeat until the next one is due."""

    due_s: float = 0
    message: str = ""  # empty: all is well
    key: bytes = b""
    invalid_rows: int = 0
    definition: bytes = b""
    code: WarningCode | None = None  # of the message


@dataclass
class DefaultSearch:
    """How far a client has searched the rows under an index's default for one that lacks the field."""

    token: bytes = b""
    pages: int = 0
    due_s: float = 0  # until then, a search that found none still counts


@dataclass
class ClientIndexes:
    """A client's knowledge of its indexes, and the warnings that it has given."""

    searches: dict[tuple[object, ...], DefaultSearch] = field(default_factory=dict)
    mismatches: set[tuple[str, str]] = field(default_factory=set)  # tables, and the warnings given about their classes
    findings: dict[tuple[object, ...], AuditFinding] = field(default_factory=dict)
    chosen_defaults: set[tuple[object, ...]] = field(default_factory=set)  # those passed to `create_index`

    def finding(self, *subject: object) -> AuditFinding:
        if subject not in self.findings and len(self.findings) >= _ENTRIES_MAX:
            self.findings = {}
        return self.findings.setdefault(subject, AuditFinding())

    def keep_search(self, subject: tuple[object, ...], search: DefaultSearch) -> None:
        if subject not in self.searches and len(self.searches) >= _ENTRIES_MAX:
            self.searches = {}
        self.searches[subject] = search

    def warn_once(self, table: str, index: str, message: str) -> None:
        if (table, message) in self.mismatches:
            return
        warn(IndexWarning(f"table {table}: {message}", index=index, code=WarningCode.INDEX_CLASS_MISMATCH))
        if len(self.mismatches) >= _ENTRIES_MAX:
            self.mismatches = set()
        self.mismatches.add((table, message))  # last, so that a filter that raises the warning stops every such call


_CLIENTS: Final[WeakKeyDictionary[object, ClientIndexes]] = WeakKeyDictionary()


def indexes_of(connections: object) -> ClientIndexes:
    return _CLIENTS.get(connections) or _CLIENTS.setdefault(connections, ClientIndexes())


def invalid_rows_message(index: str, table: str, count: int, is_complete: bool, key: bytes, reason: str = "") -> str:
    """Without a key, the rows could not be read."""
    if key:
        number = f"{count:,}" if is_complete else f"at least {count:,}"
        noun = "row" if count == 1 else "rows"
        finding = f"has {number} invalid {noun}, such as {key!r:.200}"
        if reason:
            finding += f" ({reason})"
    else:
        finding = "may have invalid rows"
    advice = "List them with `invalid()` or `flotta index scan --invalid`"
    return f"index {index} of {table} {finding}. Queries can miss such rows. {advice}"


def misplaced_row_message(index: str, owner: str, path: str, key: bytes) -> str:
    return (
        f"index {index} has another value for {path!r} than {owner} reads in row {key!r:.200}, so queries can miss or "
        "misplace such rows. Indexes read the stored JSON with all its digits, and run no validator, alias or "
        "default_factory"
    )


def missing_field_message(index: str, owner: str, path: str, key: bytes) -> str:
    return (
        f"index {index} has rows that lack {path!r}, such as {key!r:.200}, although {owner} requires it. Queries can "
        "miss such rows until you add the field to them, as with the table's `rewrite`"
    )
