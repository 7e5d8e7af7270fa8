"""The first and the last step in making the state machines of children. In between, `early_copy.py` fills their spaces.

Invariant: a child is a machine only once it is complete (`flotta_replica/new_machine.py`). A space that a crash leaves
without a header is deleted at the next start.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Sequence
from functools import partial

from flotta_consensus.api import Failpoints, Members, StateCorrupt
from flotta_replica.api import Engine
from flotta_replica.generations import drop, generations, sweep
from flotta_replica.machine import Machine
from flotta_replica.machine_header import Header
from flotta_replica.new_machine import FIRST_INDEX, FIRST_TERM, NewMachine, begin, finish
from flotta_replica.registry import Registry

from flotta_storage.core import named_terms
from flotta_storage.core.commands import new_shard_rows
from flotta_storage.core.index_catalog import decode_catalog
from flotta_storage.core.keys import (
    INDEXES_KEY,
    MERGED_TERMS_KEY,
    MIRROR_KEY,
    NAMED_TERMS_KEY,
    RULE_KEY,
    SHARD_KEY,
    SPLIT_KEY,
    TERMS_KEY,
)
from flotta_storage.core.logged_rule import row_at_split
from flotta_storage.core.mirror_progress import row_for_children
from flotta_storage.core.replica_decisions import LocalReplica
from flotta_storage.core.resharding.open_splits import OpenSplit, decode_open_split
from flotta_storage.core.shard_state import decode_state
from flotta_storage.replicas.replica_spaces import group_of_space, space_name, spaces_of
from flotta_storage.split.early_copy import ChildPlan, EarlyCopy


def begin_children(engine: Engine, plan: ChildPlan, failpoints: Failpoints, *, large: bool) -> dict[int, NewMachine]:
    """Create the children's spaces, by `shard_index`. Blocking. `large`: each gets its own column family at once."""
    spaces = engine if large else spaces_of(engine, plan.table, plan.shard_count)
    begun = begin(spaces, [space_name(group) for group in plan.groups.values()], failpoints)
    return dict(zip(plan.groups, begun, strict=True))


def complete_children(
    copy: EarlyCopy, records: Sequence[LocalReplica], registry: Registry
) -> Callable[[], list[Machine]] | None:
    """End a copy without pending rows, once its parent has applied the split. Returns a blocking function that makes
    the children durable and opens them. None if pruning has begun: the copy has followed its deletes."""
    copy.stop()
    raw = copy.parent.kept_row(SPLIT_KEY)
    open_split = None if raw is None else decode_open_split(raw)
    if (
        open_split is None
        or open_split.cursor
        or not all(open_split.child_of(candidate.group) for candidate in records)
    ):
        return None
    # A child inherits what its parent knew at the split as a mirror or as a source, whenever the child is made.
    progress = copy.parent.kept_row(MIRROR_KEY)
    inherited = [] if progress is None else [(MIRROR_KEY, row_for_children(progress, open_split.revision))]
    inherited += [(key, row) for key in (TERMS_KEY, MERGED_TERMS_KEY) if (row := copy.parent.kept_row(key)) is not None]
    if terms := named_terms.row_for_children(copy.parent.kept_row(NAMED_TERMS_KEY) or b"", open_split.revision):
        inherited.append((NAMED_TERMS_KEY, terms))
    indexes = copy.parent.kept_row(INDEXES_KEY)
    inherited += [] if indexes is None else [(INDEXES_KEY, decode_catalog(indexes).row_for_children())]
    if rule := row_at_split(copy.parent.kept_row(RULE_KEY) or b"", open_split.revision):
        inherited.append((RULE_KEY, rule))
    children = [copy.children[record.shard_index] for record in records]
    has_timed_ids = decode_state(copy.parent.kept_row(SHARD_KEY) or b"").has_timed_ids
    for child, child_record in zip(children, records, strict=True):
        shard = (child_record.shard_id, child_record.table, child_record.shard_index, child_record.shard_count)
        rows = new_shard_rows(*shard, has_timed_ids=has_timed_ids, has_indexes=indexes is not None)
        child.write(rows + inherited)
    return partial(_open, children, records, open_split, registry)


def _open(
    children: Sequence[NewMachine], records: Sequence[LocalReplica], open_split: OpenSplit, registry: Registry
) -> list[Machine]:
    time_ms = open_split.group_time_ms
    revision = open_split.revision
    headers = [Header(FIRST_INDEX, FIRST_TERM, time_ms, revision, Members(voters=record.voters)) for record in records]
    finish(list(zip(children, headers, strict=True)))
    return [
        Machine.open(
            spaces_of(child.engine, record.table, record.shard_count), child.name, registry, failpoints=child.failpoints
        )
        for child, record in zip(children, records, strict=True)
    ]


def drop_unfinished(engine: Engine, recorded: Container[int]) -> None:
    """Delete the early copies of the last process. `recorded`: the groups that have a replica here."""
    for group in sorted({group for space in engine.spaces() if (group := group_of_space(space)) is not None}):
        if group not in recorded:
            try:
                sweep(engine, space_name(group))
            except StateCorrupt:  # without a record, it is not a replica even if its header cannot be looked for
                drop(engine, space_name(group), generations(engine, space_name(group)))
