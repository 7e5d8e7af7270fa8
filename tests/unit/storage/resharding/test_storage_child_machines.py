"""Child machines are built from the parent's rows atomically, whatever interrupts the build."""

from __future__ import annotations

from collections.abc import Sequence
from types import SimpleNamespace
from typing import Any, cast

import pytest
from flotta_cluster.hashing import key_hash
from flotta_consensus.api import Members
from flotta_embedded.testing import SimEngine
from flotta_replica.codec import decode_value
from flotta_replica.generations import generations
from flotta_replica.machine import Machine
from flotta_storage.core import keys
from flotta_storage.core.commands import new_shard_rows
from flotta_storage.core.mirror_progress import MirrorProgress, decode_progress, encode_progress
from flotta_storage.deletion.clear_command import ClearKind, clear_payload
from flotta_storage.deletion.expire_command import expire_payload
from flotta_storage.split.child_machines import complete_children
from flotta_storage.split.early_copy import Ranges
from flotta_storage.split.split_commands import Split, SplitKind, prune_payload, split_payload
from hypothesis import given
from hypothesis import strategies as st

from tests.harness.storage.log_entries import write_payload
from tests.harness.storage.machine_names import machines
from tests.unit.storage.split_children import (
    CHILDREN,
    REGISTRY,
    T0,
    VOTERS,
    content,
    copied,
    entry,
    make,
    open_split_of,
    records,
)


class Crash(Exception):
    """The process ends here."""


class CrashAt:
    def __init__(self, name: str, passes: int) -> None:
        self._name, self._left = name, passes

    def reach(self, name: str) -> None:
        if name == self._name:
            self._left -= 1
            if not self._left:
                raise Crash(name)


def parent(engine: SimEngine, also: Sequence[tuple[bytes, bytes]] = ()) -> Machine:
    """A shard that has just split into three, with sixty keys."""
    rows = [*new_shard_rows("shard-0", "default", 0, 1), *also]
    machine = Machine.create(engine, "group-10", REGISTRY, members=Members(VOTERS), rows=rows)
    put = [
        write_payload(
            T0, b"k%d" % number, b"v%d" % number, False, 0, 0 if number % 2 else 9_000, 0, False, f"id-{number}"
        )
        for number in range(60)
    ]
    put.append(split_payload(T0 + 7, Split(3, 1, VOTERS, CHILDREN)))
    results = machine.apply_many([entry(2 + position, payload) for position, payload in enumerate(put)])
    assert results[-1] is SplitKind.SPLIT
    return machine


def test_children_start_at_the_split_point() -> None:
    engine = SimEngine(1)
    machine = parent(engine)
    open_split = open_split_of(machine)
    machine.apply_many([entry(63, write_payload(T0 + 500, b"k0", b"later", False, 0, 0, 0, False, ""))])
    for child, made in zip(CHILDREN, make(engine, machine), strict=True):
        assert (made.applied_index(), made.durable_index(), made.applied_term()) == (1, 1, 1)
        assert made.members() == Members(child.voters(VOTERS))
        assert (made.revision_base, made.group_time_ms()) == (open_split.revision, T0 + 7)
        rows = [row[0][1:] for row in made.view().scan(keys.DATA_PREFIX, keys.DATA_END)]
        assert rows == sorted(b"k%d" % one for one in range(60) if key_hash(b"k%d" % one) % 3 == child.shard_index)
    again = SimEngine(2)
    assert [content(one) for one in make(again, parent(again))] == [content(one) for one in make_again(engine)]


def test_children_of_a_mirror_know_it() -> None:
    """A promoted one, too: writes from before its promotion may be at the source."""
    for progress in (MirrorProgress(3, True, revision=9), MirrorProgress(3, True, revision=9, ended_ms=T0)):
        engine = SimEngine(1)
        machine = parent(engine, [(keys.MIRROR_KEY, encode_progress(progress, 1))])
        for made in make(engine, machine):
            row = made.kept_row(keys.MIRROR_KEY)
            assert row is not None
            assert decode_progress(row, 3) == (progress if progress.ended_ms else MirrorProgress(3))


def make_again(engine: SimEngine) -> list[Machine]:
    return [Machine.open(engine, f"group-{child.group}", REGISTRY) for child in CHILDREN]


@pytest.mark.parametrize("passes", [1, 2])
@pytest.mark.parametrize("point", ["machine.create_created", "machine.create_before_flush", "machine.create_flushed"])
def test_power_loss_at_any_step_yields_the_same_children(point: str, passes: int) -> None:
    engine = SimEngine(7)
    machine = parent(engine)
    machine.flush()()
    with pytest.raises(Crash):
        make(engine, machine, CrashAt(point, passes))
    engine.crash()
    machine = Machine.open(engine, "group-10", REGISTRY)
    there = set(machines(engine))
    left = [record for record in records(machine) if f"group-{record.group}" not in there]
    assert bool(left) is not (point == "machine.create_flushed" and passes == 2)
    make(engine, machine, wanted=left)
    other = SimEngine(8)
    assert [content(one) for one in make_again(engine)] == [content(one) for one in make(other, parent(other))]
    assert all(len(generations(engine, f"group-{child.group}")) == 1 for child in CHILDREN)


def test_a_copy_that_has_followed_a_prune_makes_no_children() -> None:
    engine = SimEngine(1)
    machine = parent(engine)
    wanted = records(machine)
    copy = copied(engine, machine, wanted)
    machine.apply_many([entry(63, prune_payload(0, 5))])
    assert complete_children(copy, wanted, REGISTRY) is None
    assert machines(engine) == ["group-10"] and machine.follower is None


@pytest.mark.parametrize("release", [False, True])
def test_a_released_shard_is_swept_and_cleared_and_reports_only_its_own_keys(release: bool) -> None:
    machine, notes = parent(SimEngine(1)), []
    machine.record(cast(Any, SimpleNamespace(applied=notes.extend)))
    payloads = [
        prune_payload(0, 1, release=release),
        prune_payload(0, 1),  # of a leader that has not seen all levels
        expire_payload(T0 + 10_000, careful=True),
        clear_payload(0, 2, b"k1", b"k2"),
    ]
    *_, swept, cleared = machine.apply_many([entry(63 + at, payload) for at, payload in enumerate(payloads)])
    assert (swept.swept > 0, cleared.kind) == ((True, ClearKind.DONE) if release else (False, ClearKind.CHANGING))
    assert decode_value(machine.kept_row(keys.SPLIT_KEY) or b"")[0] == 1 + release
    expired = {b"k%d" % one for one in range(0, 60, 2) if release and key_hash(b"k%d" % one) % 3 == 0}
    assert {key[1:] for note in notes for key, _ in note.rows} == expired


@given(st.lists(st.tuples(st.integers(0, 9), st.integers(0, 9)), max_size=6))
def test_pending_ranges_are_the_union_of_those_added(added: list[tuple[int, int]]) -> None:
    ranges = Ranges()
    for low, high in added:
        ranges.add(bytes([low]), bytes([high]))
    expected = sorted({key for low, high in added for key in range(low, high)})
    assert [key for key in range(10) if bytes([key]) in ranges] == expected
    for key in expected:
        assert ranges.first()[0] == bytes([key])
        ranges.remove_below(bytes([key + 1]))
    assert not ranges
