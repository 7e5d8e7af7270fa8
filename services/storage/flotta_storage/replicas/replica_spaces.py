"""Where the rows of this node's replicas are in the engine, and how new state machines begin.

While the table `default` has few shards, which are then busy, each of its replicas has a column family. Creating one
takes time in proportion to their number. So all other replicas, most of them small and idle, begin in a few shared
column families. Those that have grown are moved to their own (`shared_files.py`).
"""

from __future__ import annotations

from collections.abc import Sequence

from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_consensus.api import Failpoints, Members
from flotta_replica.api import Engine
from flotta_replica.engine.small_engine import SmallEngine
from flotta_replica.generations import SEPARATOR
from flotta_replica.machine import Machine
from flotta_replica.machine_header import Header
from flotta_replica.new_machine import FIRST_INDEX, FIRST_TERM, begin, finish
from flotta_replica.registry import Registry

from flotta_storage.core.commands import new_shard_rows
from flotta_storage.core.replica_decisions import LocalReplica, Origin

FEW_SHARDS_MAX = 64


def space_name(group: int) -> str:
    return f"group-{group}"


def group_of_space(space: str) -> int | None:
    """The group whose rows lie in a space of the engine; None if it is no replica's."""
    name, separator, _ = space.rpartition(SEPARATOR)
    kind, _, number = name.partition("-")
    return int(number) if separator and kind == "group" and number.isdecimal() else None


def has_small_spaces(table: str, shard_count: int) -> bool:
    return table != DEFAULT_TABLE or shard_count > FEW_SHARDS_MAX


def spaces_of(engine: Engine, table: str, shard_count: int) -> Engine:
    """The engine as the replicas of a table use it."""
    return SmallEngine(engine) if has_small_spaces(table, shard_count) else engine


def make_machines(
    engine: Engine, records: Sequence[LocalReplica], registry: Registry, failpoints: Failpoints
) -> list[Machine]:
    """The state machines of new replicas, except the children of a split (`split/child_machines.py`). They are durable
    at return. Blocking. Many small ones take hardly longer than one."""
    made: dict[int, Machine] = {}
    for small in (False, True):
        chosen = [record for record in records if has_small_spaces(record.table, record.shard_count) is small]
        if chosen:
            spaces = SmallEngine(engine) if small else engine
            new_machines = begin(spaces, [space_name(record.group) for record in chosen], failpoints)
            for new_machine, record in zip(new_machines, chosen, strict=True):
                new_machine.write(_first_rows(record))
            finish(list(zip(new_machines, map(_first_header, chosen), strict=True)))
            for record in chosen:
                made[record.group] = Machine.open(spaces, space_name(record.group), registry, failpoints=failpoints)
    return [made[record.group] for record in records]


def _first_rows(record: LocalReplica) -> list[tuple[bytes, bytes]]:
    if record.origin is Origin.EMPTY:  # its first state comes by snapshot
        return []
    return new_shard_rows(record.shard_id, record.table, record.shard_index, record.shard_count)


def _first_header(record: LocalReplica) -> Header:
    if record.origin is Origin.EMPTY:
        return Header(0, 0, 0, 0, Members())
    return Header(FIRST_INDEX, FIRST_TERM, 0, record.revision_base, Members(voters=record.voters))
