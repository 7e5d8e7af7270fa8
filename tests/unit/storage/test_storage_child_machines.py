"""Children's machines are made of the parent's rows: whole or not at all, whatever stops it."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Sequence
from typing import Any

import pytest
from flotta_cluster.hashing import key_hash
from flotta_consensus.api import EntryKind, LogEntry, Members, NoFailpoints, replica_id
from flotta_embedded.testing import SimEngine
from flotta_replica.generations import generations
from flotta_replica.machine import Machine
from flotta_storage.command_registry import new_registry
from flotta_storage.core import keys
from flotta_storage.core.commands import new_shard_rows
from flotta_storage.core.replica_decisions import LocalReplica, Origin
from flotta_storage.core.shard_state import decode_state
from flotta_storage.core.writes import write_payload
from flotta_storage.mirrors.mirror_progress import MirrorProgress, decode_progress, encode_progress
from flotta_storage.split.child_machines import Abandoned, FrozenParent, make_children, make_children_in_thread
from flotta_storage.split.open_splits import Child, decode_open_split
from flotta_storage.split.split_commands import Split, SplitKind, prune_payload, split_payload
from machine_names import machines

T0 = 1_700_000_000_000
VOTERS = (replica_id(1, 1), replica_id(2, 2), replica_id(3, 3))
REGISTRY = new_registry()
CHILDREN = tuple(Child(f"shard-{index}", 20 + index, index, 50 + index) for index in (1, 2))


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


def entry(index: int, payload: bytes) -> LogEntry:
    return LogEntry(index, 2, EntryKind.NORMAL, payload)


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


def frozen_of(machine: Machine) -> FrozenParent:
    state, open_split = machine.kept_row(keys.SHARD_KEY), machine.kept_row(keys.SPLIT_KEY)
    assert state is not None and open_split is not None
    return FrozenParent(machine.freeze(), decode_state(state), decode_open_split(open_split))


def records(machine: Machine) -> list[LocalReplica]:
    base = frozen_of(machine).open_split.revision
    return [
        LocalReplica(
            child.group,
            child.voters(VOTERS)[0],
            child.shard_id,
            Origin.SPLIT,
            child.voters(VOTERS),
            shard_index=child.shard_index,
            shard_count=3,
            revision_base=base,
            parent=10,
        )
        for child in CHILDREN
    ]


def make(engine: SimEngine, machine: Machine, failpoints: Any = None) -> list[Machine]:
    points = failpoints or NoFailpoints()
    return make_children(engine, frozen_of(machine), records(machine), REGISTRY, points, threading.Event())


def content(machine: Machine) -> list[tuple[bytes, bytes]]:
    return list(machine.view().scan(b"", None))


def test_children_begin_where_the_split_was() -> None:
    engine = SimEngine(1)
    machine = parent(engine)
    open_split = frozen_of(machine).open_split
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
def test_after_a_power_cut_anywhere_the_rest_is_made_and_is_the_same(point: str, passes: int) -> None:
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
    make_children(engine, frozen_of(machine), left, REGISTRY, NoFailpoints(), threading.Event())
    other = SimEngine(8)
    assert [content(one) for one in make_again(engine)] == [content(one) for one in make(other, parent(other))]
    assert all(len(generations(engine, f"group-{child.group}")) == 1 for child in CHILDREN)


def test_what_nobody_waits_for_is_left_off_and_can_be_made_later() -> None:
    engine = SimEngine(1)
    machine = parent(engine)
    abandoned = threading.Event()
    abandoned.set()
    with pytest.raises(Abandoned):
        make_children(engine, frozen_of(machine), records(machine), REGISTRY, NoFailpoints(), abandoned)
    assert machines(engine) == ["group-10"]
    assert len(make(engine, machine)) == 2


async def test_the_view_is_closed_once_the_thread_is_done_with_it_cancelled_or_not() -> None:
    engine = SimEngine(1)
    machine = parent(engine)
    begun, may_end = threading.Event(), threading.Event()

    class Waits:
        def reach(self, name: str) -> None:
            begun.set()
            may_end.wait(60)

    frozen = frozen_of(machine)
    task = asyncio.create_task(make_children_in_thread(engine, frozen, records(machine), REGISTRY, Waits()))
    await asyncio.to_thread(begun.wait, 60)
    for _ in range(3):
        task.cancel()
        await asyncio.sleep(0)
    assert not task.done() and frozen.view.get(keys.SHARD_KEY)
    may_end.set()
    with pytest.raises(asyncio.CancelledError):
        await task
    with pytest.raises(ValueError):
        frozen.view.get(keys.SHARD_KEY)


def test_a_view_of_a_pruned_parent_still_has_it_all() -> None:
    engine = SimEngine(1)
    machine = parent(engine)
    frozen, wanted = frozen_of(machine), records(machine)
    machine.apply_many([entry(63, prune_payload(0))])
    assert machine.kept_row(keys.SPLIT_KEY) is None
    made = make_children(engine, frozen, wanted, REGISTRY, NoFailpoints(), threading.Event())
    assert sum(len(list(item.view().scan(keys.DATA_PREFIX, keys.DATA_END))) for item in made) > 20
