"""The paged moving window counts as a plain list of hits does, also beside a release that knows no pages."""

from __future__ import annotations

import random
import struct

import pytest
from flotta import Entry
from flotta.contrib._moving_window import PAGE_HITS, MovingWindow, Page
from flotta_cluster.hashing import is_within_one_tag, tag_of

EXPIRY_S = 60
RECORD = struct.Struct("<dq")
ROW_BYTES_MAX = (2 * PAGE_HITS + 2) * RECORD.size


class Table:
    """A window's row and pages, and a clock. Pages stay `late_s` beyond their TTL, as with a slow server clock."""

    def __init__(self, late_s: float = 0) -> None:
        self.now_s = 1_800_000_000.0
        self.row = b""
        self.page_reads = 0
        self._late_s = late_s
        self._pages: dict[bytes, tuple[Page, float]] = {}

    def window(self) -> MovingWindow:
        window = MovingWindow(b"ann", self.row, EXPIRY_S, self.now_s)
        while window.needs_page:
            start, end = window.page_range()
            live = (page for page, until_s in self._pages.values() if start <= page.key < end and until_s > self.now_s)
            page = min(live, default=None)
            window.open_page(page and Entry(page.key, page.value, 1, 0, 0, 0))
            self.page_reads += 1
        return window

    def hit(self, limit: int, cost: int) -> bool:
        window = self.window()
        if window.cost() + cost > limit:
            return False
        if page := window.add(cost):
            assert page.key not in self._pages
            self._pages[page.key] = (page, self.now_s + page.ttl_ms / 1000 + self._late_s)
        self.row = window.row()
        return True

    def hit_without_pages(self, limit: int, cost: int) -> bool:
        """What 0.10.0 does."""
        hits = [hit for hit in RECORD.iter_unpack(self.row) if hit[0] > self.now_s - EXPIRY_S] + [(self.now_s, cost)]
        if sum(cost for _, cost in hits) > limit:
            return False
        self.row = b"".join(RECORD.pack(*hit) for hit in hits)
        return True


@pytest.mark.parametrize("earlier_share", [0, 0.5])
@pytest.mark.parametrize("seed", range(6))
def test_window_matches_a_list_of_hits(seed: int, earlier_share: float) -> None:
    rng = random.Random(seed)
    table = Table(late_s=rng.choice([0, 30]))
    limit = rng.choice([300, 700])
    hits: list[tuple[float, int]] = []
    for _ in range(1_500):
        table.now_s += rng.uniform(0, 70) if rng.random() < 0.004 else rng.expovariate(8)
        hits = [hit for hit in hits if hit[0] > table.now_s - EXPIRY_S]
        used = sum(cost for _, cost in hits)
        window = table.window()
        assert (window.cost(), window.first_hit_s()) == (used, hits[0][0] if hits else table.now_s)
        cost = rng.choice([1, 1, 1, 2, 5])
        if rng.random() < earlier_share:
            is_allowed = table.hit_without_pages(limit, cost)
            assert used + cost <= limit or not is_allowed
        else:
            is_allowed = table.hit(limit, cost)
            assert is_allowed == (used + cost <= limit)
            assert earlier_share or len(table.row) <= ROW_BYTES_MAX
        if is_allowed:
            hits.append((table.now_s, cost))
    assert table.page_reads


def test_long_row_of_an_earlier_release_shrinks_with_one_hit() -> None:
    table = Table()
    table.row = RECORD.pack(table.now_s, 1) * 5_000
    assert table.hit(5_001, 1) and not table.hit(5_001, 1)
    assert len(table.row) <= ROW_BYTES_MAX


@pytest.mark.parametrize(
    ("name", "shares_shard"),
    [
        (b"hits:ann", True),
        (b"hits:{ann}/5", True),
        (b"hits:{" + b"n" * 894, True),
        (b"a}", False),
        (b"n" * 1024, False),
    ],
    ids=["plain", "tagged", "longest", "brace", "too long"],
)
def test_pages_have_the_tag_of_their_window(name: bytes, shares_shard: bool) -> None:
    window = MovingWindow(name, RECORD.pack(1, 1) * 2 * PAGE_HITS, EXPIRY_S, 2)
    page = window.add(1)
    assert page is not None and len(page.key) <= 1024
    assert (tag_of(page.key) == tag_of(name) and is_within_one_tag(*window.page_range())) is shares_shard


def test_expired_pages_are_skipped_with_one_read() -> None:
    table = Table()
    for _ in range(2_000):
        table.now_s += 1 / 64
        assert table.hit(2_000, 1)
    table.now_s += EXPIRY_S - 1
    assert (table.window().cost(), table.page_reads) == (64, 1)
