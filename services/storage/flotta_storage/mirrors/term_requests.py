"""Requests for a shard's term log (`term_log.py`), and the entries that keep it complete.

A shard starts its term log at the first request, so tables without mirrors pay nothing. From then on each leader
records its term. A term whose leader failed before it could do so is recorded as a part of the next one.
"""

from __future__ import annotations

from flotta_cluster.features import Feature
from flotta_consensus.groups import Groups
from flotta_proto.flotta.mirror_pb2 import Term, TermLog

from flotta_storage.core.keys import MERGED_TERMS_KEY, TERMS_KEY
from flotta_storage.core.shard_state import ShardState
from flotta_storage.mirrors.term_log import TermRecord, decode_terms, logged_revision, term_payload
from flotta_storage.replicas.replica_table import Levels, Replica
from flotta_storage.replicas.stamps import Stamps
from flotta_storage.requests import replies
from flotta_storage.requests.shard_access import LeaderRequest


def due_term_payload(
    replica: Replica, groups: Groups, stamps: Stamps, levels: Levels, *, starts_log: bool = False
) -> bytes | None:
    """The entry that the leader must propose to record its term; None if there is none to propose now."""
    row = replica.machine.kept_row(TERMS_KEY)
    starts = replica.machine.term_starts
    if row is None:
        first_revision = starts[-1] if starts_log and starts else 0
    else:
        first_revision = _unrecorded_start(replica, row)
    if not first_revision or not replica.has_applied_term(groups):
        return None
    if replica.open_split() is not None or replica.level(levels) < Feature.TERM_LOGS.level:
        return None
    return term_payload(first_revision, stamps.started_ms(replica))


def has_recorded_term(replica: Replica, groups: Groups) -> bool:
    """Whether the shard has a term log, and the current term is in it."""
    row = replica.machine.kept_row(TERMS_KEY)
    return row is not None and replica.has_applied_term(groups) and not _unrecorded_start(replica, row)


def _unrecorded_start(replica: Replica, row: bytes) -> int:
    """The first revision of the earliest term that the log lacks; 0: it lacks none."""
    logged = logged_revision(row)
    return next((start for start in replica.machine.term_starts if start > logged), 0)


def serve_term_log(request: LeaderRequest) -> None:
    """An answer covers the current term. It is empty while the shard cannot start its log, as during an upgrade."""
    shards = request.shards
    replica = request.replica

    def record_term(state: ShardState) -> None:
        payload = due_term_payload(replica, shards.groups, shards.stamps, shards.levels, starts_log=True)
        if payload is None:
            reply(state)
            return
        # The second barrier reports a lost leadership or an exceeded deadline.
        timeout_ms = shards.deadlines.of(request.operation)
        shards.groups.propose_many_with(replica.group, [payload], lambda _: request.after_barrier(reply), timeout_ms)

    def reply(state: ShardState) -> None:
        request.reply(replies.done(request.operation, read_term_log(replica, shards.stamps).SerializeToString()))

    if request.take_budget():
        request.after_barrier(record_term)


def read_term_log(replica: Replica, stamps: Stamps) -> TermLog:
    """The log as applied here."""
    state = replica.state()
    if state is None:
        return TermLog()
    row = replica.machine.kept_row(TERMS_KEY)
    records = decode_terms(row or b"")
    if row is not None and (start := _unrecorded_start(replica, row)):  # as while a split is open
        started_ms = stamps.started_ms(replica)
        records.append(TermRecord(start, started_ms, state.shard_index, state.shard_count, 0))
    terms = [Term(**record._asdict()) for record in records]
    log = TermLog(terms=terms, shard_index=state.shard_index, shard_count=state.shard_count)
    log.time_ms = max(replica.machine.group_time_ms(), stamps.of(replica))
    log.promoted_ms = replica.promoted_ms()
    if (merged := replica.machine.kept_row(MERGED_TERMS_KEY)) is not None:
        log.merged.ParseFromString(merged)
    return log
