"""Makes the state machines of children from the rows of a shard that has split, in one pass over them.

Blocking, for a worker thread. No child is visible before it is whole (`flotta_replica/new_machine.py`). The rows come
from a frozen view, so the shard keeps serving, and may even be pruned meanwhile. `make_children_in_thread` never
returns while its thread still uses the view or the engine, not even when it is cancelled.
"""

from __future__ import annotations

import asyncio
import contextlib
import threading
import time
from collections.abc import Sequence
from dataclasses import dataclass

from flotta_consensus.api import Failpoints, Members
from flotta_replica.api import Engine, FrozenView
from flotta_replica.machine import Machine
from flotta_replica.machine_header import Header
from flotta_replica.new_machine import FIRST_INDEX, FIRST_TERM, begin, finish
from flotta_replica.registry import Registry

from flotta_storage.core.commands import new_shard_rows
from flotta_storage.core.keys import MIRROR_KEY, TERMS_KEY
from flotta_storage.core.replica_decisions import LocalReplica
from flotta_storage.core.shard_state import ShardState
from flotta_storage.replicas.replica_spaces import space_name, spaces_of
from flotta_storage.split.open_splits import OpenSplit, child_rows


class Abandoned(Exception):
    """The task that wanted the children was cancelled."""


@dataclass(frozen=True, slots=True)
class FrozenParent:
    view: FrozenView
    state: ShardState
    open_split: OpenSplit


async def make_children_in_thread(
    engine: Engine,
    frozen: FrozenParent,
    records: Sequence[LocalReplica],
    registry: Registry,
    failpoints: Failpoints,
) -> list[Machine]:
    """Run `make_children` in a thread, and close the view afterwards."""
    abandoned = threading.Event()
    args = (engine, frozen, records, registry, failpoints, abandoned)
    work = asyncio.get_running_loop().run_in_executor(None, make_children, *args)
    try:
        return await asyncio.shield(work)
    finally:
        abandoned.set()
        while not work.done():
            # The task may be cancelled several times; the first `CancelledError` reaches the caller.
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.wait({work})
        if not work.cancelled():
            work.exception()  # marks the exception as seen, even if it is never awaited
        frozen.view.close()


def make_children(
    engine: Engine,
    frozen: FrozenParent,
    records: Sequence[LocalReplica],
    registry: Registry,
    failpoints: Failpoints,
    abandoned: threading.Event,
) -> list[Machine]:
    open_split = frozen.open_split
    engine = spaces_of(engine, frozen.state.table)
    begun = begin(engine, [space_name(record.group) for record in records], failpoints)
    new_machines = {record.shard_index: new_machine for record, new_machine in zip(records, begun, strict=True)}
    headers = []
    # A child inherits what its parent knew as a mirror or as a source. Neither row changes while the shard splits, so
    # they are the same whenever the child is made.
    inherited = [(key, row) for key in (MIRROR_KEY, TERMS_KEY) if (row := frozen.view.get(key)) is not None]
    for found in child_rows(frozen.view, frozen.state.table, open_split):
        if abandoned.is_set():
            raise Abandoned
        for index, rows in found.items():
            if index in new_machines:
                new_machines[index].write(rows)
        time.sleep(0)  # let the event loop have its turn
    for record in records:
        child = open_split.child_of(record.group)
        if child is None:
            raise ValueError(f"group {record.group} is no child of {frozen.state.shard_id}")
        new_machine = new_machines[record.shard_index]
        rows = new_shard_rows(child.shard_id, frozen.state.table, child.shard_index, open_split.shard_count)
        new_machine.write(rows + inherited)
        voters = Members(voters=record.voters)
        headers.append(Header(FIRST_INDEX, FIRST_TERM, open_split.group_time_ms, open_split.revision, voters))
    finish(list(zip(begun, headers, strict=True)))
    return [Machine.open(engine, space_name(record.group), registry, failpoints=failpoints) for record in records]
