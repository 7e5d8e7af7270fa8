"""Known gaps change how long a scan takes, and never its result."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from itertools import pairwise
from pathlib import Path
from random import Random
from unittest.mock import Mock

import pytest
from flotta_embedded.testing import SimEngine
from flotta_replica.api import Engine, Row
from flotta_replica.engine import block_scans
from flotta_replica.engine.gaps import (
    GAPS_MAX,
    LONG_SEARCH_NS,
    READAHEAD_ROWS,
    TOMBSTONE_NS,
    FrozenGapView,
    Gaps,
    GapView,
)
from flotta_replica.engine.rocks_engine import RocksEngine
from hypothesis import given
from hypothesis import strategies as st

pytestmark = pytest.mark.slow


def random_keys(rng: Random, count: int) -> list[bytes]:
    """Of few letters, so that keys and bounds meet."""
    return [bytes(rng.choices(b"\x00\x01k\xff", k=rng.randrange(3))) for _ in range(count)]


class Rows:
    """An empty space under its gaps, written as the machine writes."""

    def __init__(self, engine: Engine | None = None) -> None:
        self.engine = engine or SimEngine()
        if "s" not in self.engine.spaces():
            self.engine.create("s")
        self.gaps = Gaps()
        self.plain = self.engine.view("s")
        self.view = GapView(self.plain, self.gaps)
        self.looks: list[bytes] = []
        self.write({}, {key for key, _ in self.plain.scan(b"", None)})

    def write(self, puts: dict[bytes, bytes], deletes: set[bytes], bounds: list[bytes] | None = None) -> None:
        cleared = [(bounds[0], bounds[1])] if bounds and bounds[0] < bounds[1] else []
        self.engine.write("s", list(puts.items()), sorted(deletes - puts.keys()), cleared)
        if cleared:
            self.gaps.cleared(cleared)
        self.gaps.wrote(list(puts.items()), sorted(deletes - puts.keys()))

    def first(self, low: bytes = b"", high: bytes = b"\xff") -> bytes | None:
        """A look, and from where it began in `looks`."""
        self.looks.append(self.gaps.after(low))
        return next((key for key, _ in self.view.scan(low, high, limit=1)), None)


@pytest.fixture(scope="module", params=["sim", "rocks", "small"])
def engine(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Engine]:
    """One in which every step of a scan counts as a long one."""
    folder: Path = tmp_path_factory.mktemp("gaps")
    engine: Engine = SimEngine() if request.param == "sim" else RocksEngine(folder / "db")
    if request.param == "small":  # with neighbours on both sides
        names = ["1", "2", "3", "4", "s", "6", "7", "8", "9"]
        engine.create_many(names, small=True)
        for name in names:
            engine.write(name, [] if name == "s" else [(b"", b""), (b"k", b""), (b"\xff\xff\xff", b"")], [])
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(block_scans, "LONG_STEP_NS", 0)
        yield engine
    engine.close()


@given(rng=st.randoms(use_true_random=True))
def test_scan_results_do_not_depend_on_earlier_scans(engine: Engine, rng: Random) -> None:
    rows = Rows(engine)
    frozen, frozen_plain = FrozenGapView(engine.freeze("s"), rows.view, rows.gaps), engine.freeze("s")
    for _ in range(rng.randint(1, 40)):
        what = rng.choice(["write", "look", "look", "due", "freeze", "frozen look"])
        if what == "write":
            bounds = rng.choice([None, random_keys(rng, 2)])
            deletes = set(random_keys(rng, rng.randrange(5)))
            rows.write(
                {key: rng.randbytes(rng.randrange(3)) for key in random_keys(rng, rng.randrange(5))}, deletes, bounds
            )
        elif what == "freeze":
            frozen.close()
            frozen_plain.close()
            frozen, frozen_plain = FrozenGapView(engine.freeze("s"), rows.view, rows.gaps), engine.freeze("s")
        elif what == "due":
            low, high, end = sorted(random_keys(rng, 3))
            due = [key for key, _ in rows.plain.scan(low, high, limit=2)]
            assert rows.view.due(low, high, end, 2) == due
        else:
            (low,), high = random_keys(rng, 1), rng.choice([None, *random_keys(rng, 1)])
            reverse, limit = rng.random() < 0.5, rng.choice([None, rng.randrange(4)])
            seen, plain = (frozen, frozen_plain) if what == "frozen look" else (rows.view, rows.plain)
            found = list(seen.scan(low, high, reverse=reverse, limit=limit))
            assert found == list(plain.scan(low, high, reverse=reverse, limit=limit))
        gaps = list(zip(rows.gaps._lows, rows.gaps._highs, strict=True))
        assert all(low < high for low, high in gaps)
        assert all(before[1] < behind[0] for before, behind in pairwise(gaps)), "two gaps touch"
        assert not any(list(rows.plain.scan(low, high)) for low, high in gaps)
    frozen.close()
    frozen_plain.close()


def _queue(next_key: Callable[[int], bytes], jobs: int = 600) -> Rows:
    """Jobs are put and the first one is taken, with never more than three waiting."""
    rows = Rows()
    for number in range(jobs):
        rows.write({next_key(number): b""}, set())
        if number >= 3:
            first = rows.first()
            assert first is not None
            rows.write({}, {first})
    return rows


def test_queue_scan_starts_after_the_consumed_rows() -> None:
    rows = _queue(lambda number: b"job-%06d" % number)
    assert rows.looks[-1] == b"job-%06d\x00" % 595
    while (job := rows.first()) is not None:
        rows.write({}, {job})
    assert rows.first() is None
    assert rows.looks[-1] == b"\xff", "and into an empty one, it is over at once"


def test_priority_queue_keeps_its_gap_after_an_urgent_job() -> None:
    rows = Rows()
    rows.first()
    for _ in range(100):
        rows.write({b"urgent": b""}, set())
        assert rows.first() == b"urgent"
        rows.write({}, {b"urgent"})
        assert rows.gaps.after(b"") == b"\xff"


def test_sequential_inserts_do_not_leave_one_gap_each() -> None:
    rows = Rows()
    rows.first()
    for number in range(2_000):
        rows.write({b"%06d" % number: b""}, set())
    assert len(rows.gaps) <= 2


def test_gap_after_unordered_inserts_stays_known() -> None:
    rows = Rows()
    rows.first()
    rows.write({b"5": b""}, set())
    rows.write({b"7": b""}, set())
    rows.write({b"6": b""}, set())
    assert rows.gaps.after(b"8") == b"\xff"


def test_gaps_found_by_a_frozen_scan_help_later_scans() -> None:
    """Also while rows are written: the live state is asked once more."""
    rows = Rows()
    rows.write({b"%03d" % number: b"" for number in range(100)}, set())
    frozen = FrozenGapView(rows.engine.freeze("s"), rows.view, rows.gaps)
    rows.write({b"5": b""}, set())
    assert len(list(frozen.scan(b"", b"9"))) == 100
    assert len(list(frozen.scan(b"2", b"9"))) == 0
    assert (rows.gaps.after(b"2"), rows.gaps.after(b"5\x00")) == (b"5", b"9")
    frozen.close()


def test_a_row_that_comes_late_is_found() -> None:
    """As a merge brings them: older than everything that a look has passed."""
    rows = _queue(lambda number: b"%06d" % number)
    rows.write({b"000001": b""}, set())
    assert rows.first() == b"000001"


def test_an_index_is_not_read_before_its_first_row_is_due() -> None:
    rows = Rows()
    assert rows.view.due(b"", b"1", b"9", 2) == []
    assert rows.gaps.after(b"") == b"9", "an index without rows is not walked again"
    rows.write({b"5": b"", b"7": b""}, set())
    assert rows.view.due(b"", b"1", b"9", 2) == []
    assert rows.gaps.after(b"") == b"5", "nothing is looked for up to there"
    assert [rows.view.due(b"", high, b"9", 2) for high in (b"5", b"6", b"8")] == [[], [b"5"], [b"5", b"7"]]
    rows.write({b"2": b""}, {b"5"})
    assert rows.view.due(b"", b"3", b"9", 2) == [b"2"]


def test_least_recently_used_gap_is_evicted() -> None:
    rows = Rows()
    numbers = list(range(3 * GAPS_MAX))
    rows.write({b"%04d" % number: b"" for number in numbers}, set())
    random.Random(1).shuffle(numbers)
    for number in numbers:
        rows.gaps.after(b"0000\x01")
        rows.gaps.learn(b"%04d\x00" % number, b"%04d\x02" % number)
    assert len(rows.gaps) == GAPS_MAX
    assert rows.gaps.after(b"%04d\x01" % numbers[-1]) == b"%04d\x02" % numbers[-1]
    assert rows.gaps.after(b"0000\x01") == b"0000\x02", "it was used all the time"


def test_transient_row_does_not_inflate_the_cost_of_a_gap() -> None:
    """As a lock does, for weeks."""
    gaps = Gaps()
    gaps.learn(b"a", b"z", 5_000_000)
    for _ in range(1_000):
        gaps.wrote([(b"m", b"")], [])
        gaps.wrote([], [b"m"])
        assert gaps.after(b"a") == b"z"
        gaps.learn(b"a", b"z", 30_000)
    assert gaps._worths[0] <= 5_000_000 + 1_000 * TOMBSTONE_NS


def test_a_gap_that_took_long_to_find_outlives_others() -> None:
    gaps = Gaps()
    gaps.learn(b"a", b"b", 100_000_000)
    for number in range(3 * GAPS_MAX):
        gaps.learn(b"b%04d" % number, b"b%04d\x00" % number, 20_000)
    assert len(gaps) == GAPS_MAX
    assert gaps.after(b"a") == b"b"


def test_the_first_rows_of_an_index_are_read_many_at_a_time() -> None:
    """As request ids: each write removes two old ones and adds one behind all others."""
    rows, scans = Rows(), 0
    rows.write({b"%06d" % number: b"" for number in range(3_000)}, set())
    first_keys = rows.view._view.first_keys

    class Counting:
        def first_keys(self, *bounds):
            nonlocal scans
            scans += 1
            return first_keys(*bounds)

    rows.view._view = Counting()  # type: ignore[assignment]
    for number in range(0, 2_000, 2):
        assert rows.view.due(b"", b"002500", b"\xff", 3) == [b"%06d" % (number + one) for one in range(3)]
        rows.write({b"%06d" % (3_000 + number): b""}, {b"%06d" % number, b"%06d" % (number + 1), b"%06d" % -number})
    assert scans < 20
    rows.write({b"000007": b""}, set())
    assert rows.view.due(b"", b"002500", b"\xff", 2) == [b"000007", b"002000"]


def test_transient_row_at_a_gap_start_keeps_the_gap_cost() -> None:
    gaps = Gaps()
    gaps.learn(b"a", b"z", 5_000_000)
    for _ in range(20):
        gaps.wrote([(b"a", b"")], [])
        assert gaps.after(b"b") == b"z"
        gaps.wrote([], [b"a"])
    assert gaps._worths[0] >= 5_000_000


INDEX = [b"x%03d" % number for number in range(READAHEAD_ROWS // 2)]


@pytest.mark.parametrize(
    "batches",
    [
        [[b"r1", b"r2", *INDEX[:2]], [*INDEX[2:4]]],
        [[INDEX[1], INDEX[0]], [INDEX[2], INDEX[3]]],
        [[INDEX[0], INDEX[3]], [INDEX[1], INDEX[2]]],
        [[*INDEX[2:4]], [*INDEX[:2]]],
        [[*INDEX[:2], b"z"], [INDEX[2], b"r", INDEX[3]]],
        [[*INDEX[:4]], [*INDEX[:4]]],
    ],
)
def test_index_reads_are_correct_for_any_deletion_order(batches: list[list[bytes]]) -> None:
    rows = Rows()
    rows.write(dict.fromkeys(INDEX, b""), set())
    left = list(INDEX)
    for batch in batches:
        assert rows.view.due(b"x", b"y", b"y", 3) == left[:3]
        rows.engine.write("s", [], batch)
        rows.gaps.wrote([], batch)
        left = [key for key in left if key not in batch]
        assert rows.view.due(b"x", b"y", b"y", 3) == left[:3]
        assert rows.view.due(b"x", b"y", b"y", 1_000) == left


@pytest.mark.parametrize("back", [INDEX[0], INDEX[2], INDEX[5]])
def test_reinserted_index_row_is_found(back: bytes) -> None:
    rows = Rows()
    rows.write(dict.fromkeys(INDEX, b""), set())
    assert rows.view.due(b"x", b"y", b"y", 3) == INDEX[:3]
    for gone in (INDEX[:4], [INDEX[5]]):  # in order, then out of it
        rows.write({}, set(gone))
    assert rows.view.due(b"x", b"y", b"y", 2) == [INDEX[4], INDEX[6]]
    rows.write({back: b""}, set())
    assert rows.view.due(b"x", b"y", b"y", 3) == sorted([back, INDEX[4], INDEX[6]])


def test_deleting_a_row_next_to_a_gap_widens_it() -> None:
    gaps = Gaps()
    for number in range(GAPS_MAX):
        gaps.learn(b"%03d-b" % number, b"%03d-d" % number)
    gaps.wrote([], [b"007-d", b"009-a", b"011-c", b"012-e", b"999"])
    assert (gaps.after(b"007-b"), gaps.after(b"011-b"), gaps.after(b"012-b")) == (b"007-d\x00", b"011-d", b"012-d")
    assert gaps.before(b"009-d") == b"009-b", "there is room for a row between the two"
    gaps.learn(b"020-x\x00", b"020-z")
    gaps.wrote([], [b"020-x"])
    assert gaps.before(b"020-z") == b"020-x"


def test_stream_of_keys_skips_a_gap_that_has_proved_expensive() -> None:
    """The gap looks cheap, as that of a queue does after many splits."""
    rows = Rows()
    rows.write({b"m": b""}, set())
    rows.gaps.learn(b"a", b"m", TOMBSTONE_NS)

    def pass_tombstones(low: bytes, high: bytes, on_slow: Callable[..., None], *, reverse: bool) -> Iterator[Row]:
        on_slow(b"a", b"m", 2 * LONG_SEARCH_NS)
        return rows.plain.scan(low, high, reverse=reverse)

    stream = Mock(side_effect=pass_tombstones)
    view = GapView(Mock(wraps=rows.plain, stream=stream), rows.gaps)
    for _ in range(3):
        assert list(view.stream_keys(b"a", b"z", reverse=False)) == [(b"m", b"")]
    assert stream.call_count == 1
