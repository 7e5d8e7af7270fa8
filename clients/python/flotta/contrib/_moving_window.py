"""The hits of a rate limiter's moving window, as a queue whose ends are in one row of bounded size. Pure.

The row is a list of records (time, cost): the oldest hits, the backlog if there is one, and the newest hits. The
backlog stands for all hits between them. Those are in pages: immutable rows in this format, which expire with their
last hit. A page's key has its position, which is a random base plus the cost of all earlier pages.

The backlog's two records are (time of its last hit, -start) and (time of its last hit, end), so their costs add up to
its cost. Releases up to 0.10.0 know no pages, and take them for hits. They keep both, and never count too little.
"""

from __future__ import annotations

import hashlib
import math
import secrets
import struct
from itertools import starmap
from typing import NamedTuple

from flotta_cluster.hashing import tag_of

from flotta.models import Entry

PAGES = "limits:pages:"
PAGE_HITS = 32
_TAG_BYTES_MAX = 900  # the rest of a page's key needs 96 of the 1,024 bytes
_RECORD = struct.Struct("<dq")
_BASE_MIN = 1 << 61  # a base is less than twice this, which leaves 2**62 for costs
Hit = tuple[float, int]
"""Seconds since 1970, and cost."""


class Page(NamedTuple):
    """A row to store in one commit with the window's row."""

    key: bytes
    value: bytes
    ttl_ms: int


class _Backlog(NamedTuple):
    """The pages with a position in [start, end), and the time of their last hit."""

    start: int
    end: int
    last_s: float


class MovingWindow:
    """The hits of the `expiry_s` seconds before `now_s`. Results are exact once `needs_page` is false."""

    def __init__(self, name: bytes, row: bytes, expiry_s: int, now_s: float) -> None:
        self._name = name
        self._now_s = now_s
        self._start_s = now_s - expiry_s
        self._backlog: _Backlog | None = None
        records = self._unexpired(row)
        place = next((place for place, (_, cost) in enumerate(records) if cost <= -_BASE_MIN), None)
        if place is None:
            self._oldest = records[:PAGE_HITS]
            self._newest = records[PAGE_HITS:]
        else:
            (last_s, negated_start), (_, end), *self._newest = records[place:]
            self._oldest = records[:place]
            self._backlog = _Backlog(-negated_start, end, last_s)

    @property
    def needs_page(self) -> bool:
        """Whether hits of the backlog may have expired. Pass the first row of `page_range` to `open_page` then."""
        return self._backlog is not None and not self._oldest

    def page_range(self) -> tuple[bytes, bytes]:
        assert self._backlog is not None
        return self._page_key(self._backlog.start), self._page_key(self._backlog.end)

    def open_page(self, page: Entry[bytes] | None) -> None:
        """Move the hits of a page out of the backlog. None: all pages have expired."""
        assert self._backlog is not None
        start = self._backlog.end
        if page is not None:
            start = int(page.key.rpartition(b"/")[2], 16) + sum(cost for _, cost in _RECORD.iter_unpack(page.value))
            self._oldest = self._unexpired(page.value)
        self._backlog = self._backlog._replace(start=start) if start < self._backlog.end else None

    def cost(self) -> int:
        return sum(cost for _, cost in self._records())

    def first_hit_s(self) -> float:
        """The time of the oldest hit, or the current time if there is none."""
        return min((at_s for at_s, _ in self._records()), default=self._now_s)

    def add(self, cost: int) -> Page | None:
        """Record a hit. Returns the page that this completes, if any."""
        if cost:
            self._newest.append((self._now_s, cost))
        page_cost = sum(cost for _, cost in self._newest)
        if len(self._newest) < PAGE_HITS or page_cost <= 0:  # positions must increase
            return None
        last_s = max(at_s for at_s, _ in self._newest)
        base = _BASE_MIN + secrets.randbelow(_BASE_MIN)  # pages from before a `clear` may still exist
        start, end, earlier_s = self._backlog or (base, base, last_s)
        page = Page(self._page_key(end), _pack(self._newest), math.ceil((last_s - self._start_s) * 1000))
        self._backlog = _Backlog(start, end + page_cost, max(last_s, earlier_s))
        self._newest = []
        return page

    def row(self) -> bytes:
        return _pack(self._records())

    def _records(self) -> list[Hit]:
        if self._backlog is None:
            return self._oldest + self._newest
        start, end, last_s = self._backlog
        return [*self._oldest, (last_s, -start), (last_s, end), *self._newest]

    def _unexpired(self, value: bytes) -> list[Hit]:
        return [record for record in _RECORD.iter_unpack(value) if record[0] > self._start_s]

    def _page_key(self, position: int) -> bytes:
        """Has the tag of the window's row, where a key can, so that a table with tags keeps both in one shard."""
        tag = tag_of(self._name)
        if b"}" in tag or len(tag) > _TAG_BYTES_MAX:
            tag = b""
        return b"%s{%s}%s/%016x" % (PAGES.encode(), tag, hashlib.sha256(self._name).hexdigest().encode(), position)


def _pack(records: list[Hit]) -> bytes:
    return b"".join(starmap(_RECORD.pack, records))
