"""Merges of key ranges, on each engine."""

from contextlib import closing
from itertools import islice
from random import Random

from flotta_replica.engine.gaps import FrozenGapView, Gaps, GapView
from flotta_replica.engine.rocks_engine import RocksEngine
from flotta_replica.merged_keys import KeyRanges

HEADS = [b"a#", b"aa#", b"b#", b"c#", b"d#"]


def draw_tail(random):
    return bytes(random.choices(b"\x00#k\xff", k=random.randrange(4)))


def test_merge_returns_each_tail_once_and_in_order(crashable):
    random = Random(1)
    engine = crashable.engine
    engine.create("s")
    stored = {(random.choice(HEADS[1:4]), draw_tail(random)) for _ in range(200)}
    engine.write("s", [(b"i" + head + tail, b"") for head, tail in stored], ())
    with closing(engine.freeze("s")) as view:
        engine.write("s", [(b"ib#later", b"")], ())
        for _ in range(200):
            heads = sorted(random.sample(HEADS, random.randint(1, 5)))
            start = draw_tail(random)
            end = draw_tail(random)
            reverse = random.random() < 0.5
            rows = view.stream_ranges(KeyRanges(b"i", heads, start, end, reverse))
            tails = {tail for head, tail in stored if head in heads and start <= tail and (not end or tail < end)}
            expected = sorted(tails, reverse=reverse)
            while expected:
                count = random.choice((0, 1, 3, 40))
                assert [key.partition(b"#")[2] for key, _ in islice(rows, count)] == expected[:count]
                del expected[:count]
                view.get(b"ic#")  # moves the iterator
            assert next(rows, None) is None


def test_merge_reports_tombstones_as_a_gap(tmp_path):
    deleted = [b"ib#%06d" % number for number in range(50_000)]
    with closing(RocksEngine(tmp_path / "db")) as engine:
        engine.create("s")
        engine.write("s", [(b"ib#", b""), (b"ib#z", b"")], deleted)
        gaps = Gaps()
        for _ in range(2):
            with closing(FrozenGapView(engine.freeze("s"), GapView(engine.view("s"), gaps), gaps)) as view:
                assert [key for key, _ in view.stream_ranges(KeyRanges(b"i", HEADS, b"", b""))] == [b"ib#", b"ib#z"]
            assert gaps.after(deleted[0]) == b"ib#z"
