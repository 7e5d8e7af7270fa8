"""Requests for a shard's named terms (`core/named_terms.py`), and the entries that name them.

A shard names its first term at the first request, so tables without a mirror or an archive pay nothing. From then on
each leader names its term.
"""

from __future__ import annotations

import secrets

from flotta_consensus.groups import Groups
from flotta_proto.flotta.mirror_pb2 import Term, TermLog

from flotta_storage.core.keys import NAMED_TERMS_KEY
from flotta_storage.core.named_terms import current_term_id, decode_terms, name_payload
from flotta_storage.core.shard_state import ShardState
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.requests import replies
from flotta_storage.requests.shard_access import LeaderRequest


def new_term_id() -> int:
    return secrets.randbits(64) | 1


def due_name_payload(replica: Replica, groups: Groups) -> bytes | None:
    """The entry that the leader must propose to name its term; None if there is none to propose now."""
    if replica.lacks_term_name() and replica.has_applied_term(groups):
        return name_payload(new_term_id())
    return None


def needs_term_name(replica: Replica) -> bool:
    """Whether a leader that has passed a read barrier has a term without a name."""
    return replica.machine.kept_row(NAMED_TERMS_KEY) is None or replica.lacks_term_name()


def serve_term_log(request: LeaderRequest) -> None:
    """An answer covers the current term."""
    shards = request.shards
    replica = request.replica

    def name_term(state: ShardState) -> None:
        if not needs_term_name(replica):
            reply(state)
            return
        # The second barrier reports a lost leadership or an exceeded deadline.
        timeout_ms = shards.deadlines.of(request.operation)
        payloads = [name_payload(new_term_id())]
        shards.groups.propose_many_with(replica.group, payloads, lambda _: request.after_barrier(reply), timeout_ms)

    def reply(state: ShardState) -> None:
        log = _term_log(replica, state)
        log.time_ms = max(replica.machine.group_time_ms(), shards.stamps.of(replica))
        log.terms.append(_running_leader(replica, state, shards.stamps.started_ms(replica)))
        request.reply(replies.done(request.operation, log.SerializeToString()))

    if request.take_budget():
        request.after_barrier(name_term)


def _term_log(replica: Replica, state: ShardState) -> TermLog:
    row = replica.machine.kept_row(NAMED_TERMS_KEY)
    log = TermLog(shard_index=state.shard_index, shard_count=state.shard_count, current_id=current_term_id(row))
    log.promoted_ms = replica.promoted_ms()
    for term in decode_terms(row):
        last_revision = term.last_revision if term.is_merged else min(term.last_revision, replica.applied_revision())
        log.named.add(term_id=term.term_id, last_revision=last_revision)
    return log


def _running_leader(replica: Replica, state: ShardState, started_ms: int) -> Term:
    """For mirrors that store no witnesses, as those of releases up to 0.9.0: this process has been running since a
    time, so the shard has lost no later change. Its revision is one that no mirror has, so it claims no rollback."""
    revision = replica.applied_revision() + 1
    keys = {"shard_index": state.shard_index, "shard_count": state.shard_count}
    return Term(first_revision=revision, logged_revision=revision, leader_started_ms=started_ms, **keys)
