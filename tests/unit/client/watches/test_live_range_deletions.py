"""The cost of a range deletion in a live copy depends on the deleted keys, not on the size of the copy."""

from __future__ import annotations

import random
from collections.abc import Sequence

import pytest
from flotta import Change
from flotta._core.watches import sorted_keys
from flotta._core.watches.live_rows import LiveRows, Rows
from flotta._sync.watches.live import AS_BYTES

pytestmark = pytest.mark.slow

ROWS = 20_000


class CountedKey(bytes):
    """Counts how often keys are compared by order."""

    comparisons = 0

    def __lt__(self, other: bytes) -> bool:
        CountedKey.comparisons += 1
        return bytes.__lt__(self, other)

    def __gt__(self, other: bytes) -> bool:
        CountedKey.comparisons += 1
        return bytes.__gt__(self, other)

    def __ge__(self, other: bytes) -> bool:
        CountedKey.comparisons += 1
        return bytes.__ge__(self, other)


def key(number: int) -> bytes:
    return CountedKey(b"%06d" % number)


def comparisons(
    copy: LiveRows[bytes],
    rows: Sequence[tuple[bytes, bytes | None]] = (),
    cleared: Sequence[tuple[bytes, bytes | None]] = (),
) -> int:
    CountedKey.comparisons = 0
    copy._apply(Change(revision=1, time_ms=0, rows=[*rows], cleared=[*cleared]))
    return CountedKey.comparisons


def test_changes_of_a_large_copy_compare_few_keys() -> None:
    copy = LiveRows(AS_BYTES)
    assert comparisons(copy, rows=[(key(number), b"x") for number in range(ROWS)]) == 0
    comparisons(copy, cleared=[(key(0), key(2))])  # builds the index
    search = ROWS.bit_length() + 2
    assert comparisons(copy, cleared=[(key(9000), key(9002))]) <= 4 * search
    assert comparisons(copy, cleared=[(key(ROWS - 2), None)]) <= 4 * search
    assert comparisons(copy, cleared=[(key(n), key(n + 2)) for n in range(100, 1100, 10)]) <= 100 * 4 * search
    assert comparisons(copy, rows=[(key(9000), b"new")]) <= search
    assert comparisons(copy, rows=[(key(9000), b"overwritten")]) == 0
    assert comparisons(copy, rows=[(key(9000), None)]) <= search
    assert len(copy) == ROWS - 206


def test_queue_index_keeps_chunks_small_and_drops_empty_ones() -> None:
    index = sorted_keys.SortedKeys(())
    for number in range(ROWS):
        index.add(b"%06d" % number)
    assert max(map(len, index._chunks)) < 2 * sorted_keys.CHUNK_KEYS
    for number in range(ROWS):
        index.remove(b"%06d" % number)
    assert index._chunks == [[]]


@pytest.mark.parametrize("seed", range(10))
def test_a_copy_equals_a_dict_that_gets_the_same_changes(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sorted_keys, "CHUNK_KEYS", 2)
    draw = random.Random(seed)
    keys = [b"", *(b"{%02d}%d" % divmod(number, 3) for number in range(90))]
    copy, expected = LiveRows(AS_BYTES), dict[bytes, bytes]()
    for revision in range(1, 400):
        if draw.random() < 0.02:  # as after a CompactedError
            expected = dict.fromkeys(draw.sample(keys, 40), b"reloaded")
            copy._replace(Rows(expected))
        shards = draw.choice([1, 3])
        change = Change(
            revision=revision,
            time_ms=0,
            rows=[(name, draw.choice([None, b"", b"%d" % revision])) for name in draw.choices(keys, k=12)],
            cleared=[(draw.choice(keys), draw.choice([*keys, None])) for _ in range(draw.choice([0, 0, 1, 3]))],
            shard_index=draw.randrange(shards),
            shard_count=shards,
            _has_tags=bool(seed % 2),
        )
        change.update(expected)
        copy._apply(change)
        assert copy.copy() == expected
