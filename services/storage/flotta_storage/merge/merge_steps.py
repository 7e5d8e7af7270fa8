"""The next step of a shard's leader in a merge, or in the removal of a dropped table, as the map asks. Pure.

A step follows from the shard's committed records and the newest map alone, so it may be repeated, even by another
leader. Invariants: a shard that the map lacks takes no step. A shard is sealed only when the map says so, because the
merge can no longer be cancelled then. A shard of a dropped table becomes a source that is never copied. If it would
first have to clean up after a split or a merge, it is sealed directly.
"""

from __future__ import annotations

import enum
from collections.abc import Sequence

from flotta_storage.core.replica_decisions import MappedShard
from flotta_storage.core.resharding.open_merges import MergeSource, OpenMerge
from flotta_storage.core.shard_state import ShardState, Stage
from flotta_storage.merge.merge_target import fits


class MergeStep(enum.Enum):
    """The next step of a shard's leader in a merge."""

    WAIT = "wait"
    START_HISTORY = "start history"  # begin the history
    END_HISTORY = "end history"  # end the history, and remove its rows
    SEAL = "seal"
    SEAL_DIRECTLY = "seal directly"
    START_MERGE = "start merge"  # become the target
    COPY = "copy"
    MERGE = "merge"  # take the keys of the sources
    CANCEL_MERGE = "cancel merge"


def wanted(state: ShardState, shard: MappedShard | None, sources: Sequence[MappedShard]) -> OpenMerge | None:
    """The merge that the map wants with this shard as its target; None: there is none, or it is done."""
    ours = [source for source in sources if shard is not None and source.order == shard.order]
    if shard is None or not ours or any(source.shard_count != state.shard_count for source in ours):
        return None
    made = tuple(MergeSource(source.shard_id, source.group, source.shard_index) for source in ours)
    asked = OpenMerge(shard.order, state.shard_count // (len(made) + 1), made)
    return asked if fits(state, asked) else None


def next_step(
    state: ShardState,
    shard: MappedShard | None,
    sources: Sequence[MappedShard],
    open_merge: OpenMerge | None,
    *,
    has_history: bool,
    splitting: bool,
) -> MergeStep:
    """The step that the shard's leader should take next.

    `has_history`: there is a history, or rows are left of one. `splitting`: there is an open split.
    """
    if shard is None:
        return MergeStep.WAIT
    if state.stage is Stage.SOURCE:
        if shard.sealing:
            return MergeStep.SEAL
        return MergeStep.WAIT if shard.into else MergeStep.END_HISTORY
    if state.stage is Stage.TARGET and open_merge is not None:
        asked = wanted(state, shard, sources)
        if asked is None or not asked.is_of(open_merge):
            return MergeStep.CANCEL_MERGE
        return MergeStep.MERGE if open_merge.whole else MergeStep.COPY
    if state.stage is not Stage.SERVES:
        return MergeStep.WAIT
    if (has_history or splitting) and shard.sealing and not shard.into:
        return MergeStep.SEAL_DIRECTLY
    if has_history:
        return MergeStep.END_HISTORY
    if splitting:
        return MergeStep.WAIT
    if shard.into or shard.sealing:
        return MergeStep.START_HISTORY
    return MergeStep.START_MERGE if wanted(state, shard, sources) is not None else MergeStep.WAIT
