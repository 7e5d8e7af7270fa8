"""Batches of restored rows: each row goes to its shard once, and the batches are bounded."""

from __future__ import annotations

from flotta_admin.backups.restoring.restore import BATCH_BYTES, BATCH_ROWS, HELD_BYTES_MAX, Batches
from flotta_cluster.hashing import shard_index
from flotta_runtime.saved_rows import RowBlock, SavedRow, read_rows
from hypothesis import given
from hypothesis import strategies as st

from tests.harness.property_examples import examples


def row(number: int, size: int) -> SavedRow:
    return SavedRow(b"key-%d" % number, b"x" * size, number + 1, 1, 1, 0)


@examples(15)
@given(st.lists(st.integers(0, 40_000), max_size=200), st.integers(1, 9), st.integers(1, 50))
def test_every_row_goes_to_its_shard_once_in_bounded_batches(sizes: list[int], shards: int, at_once: int) -> None:
    rows = [row(number, size) for number, size in enumerate(sizes)]
    batches = Batches("t10001", shards)
    sent: list[tuple[int, bytes]] = []
    for start in range(0, len(rows), at_once):
        sent += batches.add(RowBlock.of(rows[start : start + at_once]))
    sent += batches.rest()
    assert batches.rest() == []
    results = []
    for index, encoded in sent:
        part = read_rows(encoded)
        assert part
        assert len(part) <= BATCH_ROWS
        assert len(encoded) <= BATCH_BYTES
        assert {shard_index(shard.key, shards) for shard in part} == {index}
        results += part
    assert sorted(results) == sorted(rows)


def test_a_row_larger_than_a_batch_is_sent_alone() -> None:
    batches = Batches("default", 1)
    sent = batches.add(RowBlock.of([row(1, 10), row(2, BATCH_BYTES + 1), row(3, 10)])) + batches.rest()
    assert [len(read_rows(encoded)) for _, encoded in sent] == [1, 1, 1]


def test_the_batches_of_many_shards_are_bounded_together() -> None:
    batches, held = Batches("default", 4096), 0
    for number in range(3_000):
        new_row = row(number, 40_000)
        held += new_row.size
        for _, encoded in batches.add(RowBlock.of([new_row])):
            held -= len(encoded)
        assert held <= HELD_BYTES_MAX
