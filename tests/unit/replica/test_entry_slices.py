"""Long runs of entries are cut into slices that apply fast, and no entry is lost or moved."""

from __future__ import annotations

from flotta_consensus.api import EntryKind, LogEntry
from flotta_replica.codec import encode_command
from flotta_replica.entry_execution import RUN_ENTRIES, SLICE_ENTRIES, slices_of
from hypothesis import given
from hypothesis import strategies as st


def entries_of(runs: list[tuple[str, int]]) -> list[LogEntry]:
    names = [name for name, count in runs for _ in range(count)]
    return [
        LogEntry(index, 1, EntryKind.EMPTY, b"", None)
        if name == "empty"
        else LogEntry(index, 1, EntryKind.NORMAL, encode_command(name, 1, 0, b""), None)
        for index, name in enumerate(names)
    ]


def sizes(*runs: tuple[str, int]) -> list[int]:
    return [len(part) for part in slices_of(entries_of(list(runs)))]


def test_one_odd_entry_does_not_prevent_batching_thousands() -> None:
    assert sizes(("write", 4_000)) == [4_000]
    assert sizes(("write", 1_000), ("expire", 1), ("write", 2_000)) == [1_000, 1, 2_000]
    assert sizes(("empty", 1), ("write", 1_000), ("expire", 2), ("write", 3)) == [1, 1_000, 5]


def test_mixed_entries_are_cut_into_short_slices() -> None:
    assert sizes(*[("write", 2), ("expire", 1)] * 50) == [63, 63, 24]
    assert max(sizes(*[("write", RUN_ENTRIES - 1), ("expire", 1)] * 20)) == SLICE_ENTRIES


@given(st.lists(st.tuples(st.sampled_from(["write", "expire", "empty"]), st.integers(1, 150)), max_size=12))
def test_slices_contain_all_entries_in_order(runs: list[tuple[str, int]]) -> None:
    entries = entries_of(runs)
    parts = list(slices_of(entries))
    assert [entry for part in parts for entry in part] == entries
    assert all(parts)
