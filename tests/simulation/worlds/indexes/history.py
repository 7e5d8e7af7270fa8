"""Checks what clients read from one table's indexes against what they wrote.

A read may see a write that began before the read ended, unless a later write of that key was acknowledged before the
read began. Every written value is different, so a row identifies its write. The checks run at the end, when it is known
which writes were rejected.
"""

from __future__ import annotations

import math
import operator
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, NamedTuple

from flotta import Entry
from flotta_sim.checkers import SafetyViolation
from flotta_storage.core.rows import RowHeader

from tests.harness.storage.index_oracle import IndexQuery, complete, extract
from tests.simulation.worlds.indexes.schema import INDEXES

CLOCK_SLACK_MS = 50  # nodes estimate each other's clocks from delayed messages
NOWHERE: frozenset[Any] = frozenset()


class Period(NamedTuple):
    began_ms: float
    ended_ms: float


@dataclass(eq=False)
class RowWrite:
    rows: Mapping[bytes, bytes | None]  # None: deleted
    began_ms: float
    ended_ms: float = math.inf  # of its acknowledgement
    is_rejected: bool = False


class ReadPage(NamedTuple):
    period: Period
    entries: Sequence[Entry[bytes]]
    is_last: bool


class TableHistory:
    """`headers`: those that replicas have stored with each value. Clients do not learn them from their writes."""

    def __init__(self, headers: Mapping[bytes, set[RowHeader]]) -> None:
        self._headers = headers
        self.expiring: set[bytes] = set()  # values that were put with a TTL
        self.writes: dict[bytes, list[RowWrite]] = defaultdict(list)

    def begin(self, rows: Mapping[bytes, bytes | None], now_ms: float) -> RowWrite:
        write = RowWrite(rows, now_ms)
        for key in rows:
            self.writes[key].append(write)
        return write

    def _values(self, key: bytes, period: Period) -> list[bytes | None]:
        """The values that the key may have had in the period, if nothing expired."""
        writes = [write for write in self.writes[key] if not write.is_rejected and write.began_ms <= period.ended_ms]
        floor_ms = max((write.began_ms for write in writes if write.ended_ms < period.began_ms), default=0)
        return [write.rows[key] for write in writes if write.ended_ms >= floor_ms] + [None] * (not floor_ms)

    def instants(self, period: Period) -> list[float]:
        """Whatever rows the table may have had together in the period, it may have had at one of these times."""
        ends = {write.ended_ms for writes in self.writes.values() for write in writes}
        return [period.ended_ms, *sorted(at for at in ends if period.began_ms <= at < period.ended_ms)]

    def states(self, index: str, key: bytes, period: Period, instant_ms: float = 0) -> Iterator[Sequence[Any]]:
        """The key's entries, for each state that it may have had. `instant_ms` narrows the writes, but not expiry."""
        rules = INDEXES[index]
        needs_header = bool({"$created", "$updated"} & {field.path for field in rules.fields})
        for value in self._values(key, Period(instant_ms, instant_ms) if instant_ms else period):
            if value is None:
                yield ()
                continue
            if value not in self._headers and not needs_header:
                yield extract(rules, key, value)  # replaced at once, or lost
                if value in self.expiring:
                    yield ()
            for header in self._headers.get(value, ()):
                if header.expired(period.ended_ms + CLOCK_SLACK_MS):
                    yield ()
                if not header.expired(period.began_ms - CLOCK_SLACK_MS):
                    yield extract(rules, key, value, header.create_ms, header.update_ms)

    def _positions(self, index: str, query: IndexQuery, key: bytes, period: Period) -> Iterator[frozenset[Any]]:
        """Where the key was in the result, for each state that it may have had."""
        return (query.positions(key, entries) for entries in self.states(index, key, period))

    def check_pages(self, index: str, query: IndexQuery, pages: Sequence[ReadPage]) -> None:
        def precedes(first: Any, second: Any) -> bool:
            return first is None or second is None or (first > second if query.reverse else first < second)

        low = None
        since_ms = pages[0].period.began_ms
        for page in pages:
            context = f"{index}, {query}, {page.period}"
            seen = [low]
            for entry in page.entries:
                positions = sorted(self._check_entry(index, query, entry, page.period), reverse=query.reverse)
                later = [position for position in positions if precedes(seen[-1], position)]
                if not later:
                    raise SafetyViolation(f"rows are repeated or out of order: {seen}, {positions}; {context}")
                seen.append(later[0])
            high = None if page.is_last else seen[-1]
            # The previous page may have read beyond its last row.
            period = Period(since_ms, page.period.ended_ms)
            for key in sorted(self.writes):
                possible = set(self._positions(index, query, key, period))
                if len(possible) != 1:  # a row that moves may evade a page that is read in several steps
                    continue
                if any(precedes(low, at) and precedes(at, high) and at not in seen for at in possible.pop()):
                    raise SafetyViolation(f"a page lacks {key}: {context}")
            low = high
            since_ms = page.period.began_ms

    def _check_entry(self, index: str, query: IndexQuery, entry: Entry[bytes], period: Period) -> frozenset[Any]:
        entries = extract(INDEXES[index], entry.key, entry.value, entry.create_time_ms, entry.update_time_ms)
        positions = query.positions(entry.key, entries)
        if entry.value not in self._values(entry.key, period):
            problem = "a stale or unwritten"
        elif 0 < entry.expire_time_ms <= period.began_ms - CLOCK_SLACK_MS:
            problem = "an expired"
        elif not positions:
            problem = "a non-matching"
        else:
            return positions
        raise SafetyViolation(f"a page has {problem} row: {entry}; {index}, {query}, {period}")

    def check_count(self, index: str, query: IndexQuery, period: Period, count: int, limit: int = 0) -> None:
        low, high = self._count_bounds(index, query, period, lambda _: True)
        most = limit or math.inf
        if not min(low, most) <= count <= min(high, most):
            raise SafetyViolation(f"a count is {count}, not {low} to {high}: {index}, {query}, {limit=}, {period}")

    def check_offset(
        self, index: str, query: IndexQuery, period: Period, offset: int, entries: Sequence[Entry[bytes]]
    ) -> None:
        """`entries`: the first row after the offset, if there was one."""
        if entries:
            follows = operator.lt if query.reverse else operator.gt
            positions = self._check_entry(index, query, entries[0], period)
            skipped = [self._count_bounds(index, query, period, partial(follows, at)) for at in sorted(positions)]
        else:
            low, _ = self._count_bounds(index, query, period, lambda _: True)
            skipped = [(low, offset)]
        if not any(low <= offset <= high for low, high in skipped):
            raise SafetyViolation(f"offset {offset} has skipped {skipped} rows: {index}, {query}, {period}")

    def _count_bounds(
        self, index: str, query: IndexQuery, period: Period, is_counted: Callable[[Any], bool]
    ) -> tuple[int, int]:
        """The min and max number of positions that a read in the period can have counted."""
        possible = [set(self._positions(index, query, key, period)) for key in self.writes]
        low = sum(is_counted(at) for states in possible if len(states) == 1 for at in NOWHERE.union(*states))
        high = sum(is_counted(at) for states in possible for at in NOWHERE.union(*states))
        return low, high

    def check_duplicate(self, index: str, rows: Mapping[bytes, bytes | None], period: Period) -> None:
        """A write of `rows` was rejected, so another row held one of their values."""
        wanted = _unique_values(index, list(rows.items()))
        if len(set(wanted)) == len(wanted) and not any(
            set(wanted) & self._held(index, key, period) for key in self.writes if key not in rows
        ):
            raise SafetyViolation(f"a DuplicateError, but no other row held {wanted}: {index}, {period}")

    def check_failed_build(self, index: str, period: Period) -> None:
        held = [values for key in self.writes for values in self._held(index, key, period)]
        if len(set(held)) == len(held):
            raise SafetyViolation(f"the build of {index} failed without duplicates: {period}")

    def check_invalid_build(self, index: str, period: Period) -> None:
        rows = (row for key in self.writes for row in self._live_rows(key, period))
        if not any(None in extract(INDEXES[index], *row) for row in rows):
            raise SafetyViolation(f"the build of {index} failed without invalid rows: {period}")

    def _held(self, index: str, key: bytes, period: Period) -> set[Any]:
        return set(_unique_values(index, self._live_rows(key, period)))

    def _live_rows(self, key: bytes, period: Period) -> list[tuple[bytes, bytes]]:
        def is_live(value: bytes) -> bool:
            headers = self._headers.get(value)  # none if it was replaced within one batch of entries
            return not headers or not all(header.expired(period.began_ms - CLOCK_SLACK_MS) for header in headers)

        return [(key, value) for value in self._values(key, period) if value and is_live(value)]


def _unique_values(index: str, rows: Sequence[tuple[bytes, bytes | None]]) -> list[Any]:
    entries = [entry for key, value in rows if value for entry in extract(INDEXES[index], key, value)]
    return [values for values in complete(entries) if None not in values]
