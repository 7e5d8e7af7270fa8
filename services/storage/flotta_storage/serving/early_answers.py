"""Which writes that Python proposes the Raft host may answer itself, once committed
(`native/src/fast_path/answers.rs`).

These are puts without a condition that were routed by an epoch and came by a gateway's link untraced, since their
outcome does not depend on the row that they replace. They must fit the shard's strict indexes, and it must have no
unique one. A put with a request id must also be new to the shard. The host knows the ids of entries that are not
applied here yet; `plan_of` looks up all earlier ones. The host also knows which keys may be locked.
"""

from __future__ import annotations

from collections.abc import Sequence

from flotta_consensus.api import AnsweredByHost, AnswerPlan, StateCorrupt
from flotta_native import RequestRules
from flotta_proto.flotta.storage_pb2 import Operation
from flotta_replica.dedup import row_key

from flotta_storage.core.dedup import records_of
from flotta_storage.core.index_catalog import encoder_of
from flotta_storage.core.writes import WriteKind, WriteResult
from flotta_storage.replicas.replica_table import Replica


def plan_of(link: int, replica: Replica, table: str, writes: Sequence[Operation], now_ms: int) -> AnswerPlan | None:
    """The plan for admitted writes, in order; None if the host may answer none. `now_ms`: the cluster's time."""
    catalog = replica.indexes()
    if catalog.unique:
        return None
    strict = [encoder_of(spec) for spec in catalog.strict]
    calls = [write.call if RequestRules.is_certain_put(write.SerializeToString(), strict) else 0 for write in writes]
    named = table.encode()
    guarded = [
        (place, row_key(named, write.key, write.request_id.encode()))
        for place, write in enumerate(writes)
        if write.request_id and calls[place]
    ]
    machine = replica.machine
    if guarded:
        try:
            rows = records_of(machine.view(), [row for _, row in guarded])
        except StateCorrupt:
            return None  # applying the writes may find the corruption again
        for (place, _), row in zip(guarded, rows, strict=True):
            if row is not None:
                calls[place] = 0
    if not any(calls):
        return None
    applied = machine.applied_index()
    revision = replica.applied_revision()
    shard_id = replica.shard_id.encode()
    group_ms = machine.group_time_ms()
    unlocked = replica.unlocked_index()
    return AnswerPlan(link, applied, group_ms, revision - applied, now_ms, shard_id, calls, unlocked)


def check_early_answer(outcome: AnsweredByHost, plan: AnswerPlan) -> None:
    """End the process if a write that the host has answered came to something else."""
    revision = plan.revision_base + outcome.index
    if outcome.result != WriteResult(WriteKind.OK, revision, revision):
        raise RuntimeError(f"a write was answered with revision {revision}, but its result is {outcome.result}")
