"""Decides which gets, puts and deletes a shard takes, and makes the replies to the others, which never reach the
log. Versions are compared later. Many plain puts and gets do not pass here (`request_handler.py`)."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from flotta_cluster.requests.request_limits import KEY_BYTES_MAX, REQUEST_ID_BYTES_MAX, TTL_MS_MAX
from flotta_consensus.api import AnswerPlan
from flotta_proto.flotta.storage_pb2 import DELETE, GET, PUT, Operation, Reply

from flotta_storage.core import limits as checks
from flotta_storage.core.limits import CONSISTENCIES, READ_MODES, Limits, Refusal
from flotta_storage.core.shard_state import ShardState
from flotta_storage.core.write_gate import WriteGate
from flotta_storage.core.writes import write_payload
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.replicas.stamps import FrameStamps
from flotta_storage.requests import replies
from flotta_storage.requests.budget import OVERHEAD_BYTES, Admitted
from flotta_storage.requests.lost_rows import is_lost
from flotta_storage.requests.shard_access import ShardAccess

_NO_CONDITIONS: Final = (0, 0, False)
_SHORT_ID: Final = REQUEST_ID_BYTES_MAX // 4
"""A character has at most four bytes, so an id of at most this many characters is never too long."""


def check_request(request: Operation, limits: Limits, read_only: Refusal | None = None) -> Refusal | None:
    """The first field that is invalid for every shard of the table."""
    kind = request.kind
    refusal = checks.check_key(request.key) or checks.check_shard_id(request.shard_id)
    if refusal is not None:
        return refusal
    if kind == GET:
        return checks.check_read(request.consistency, request.read_mode)
    if kind == PUT:
        refusal = read_only or checks.check_value(request.value, limits)
    elif kind == DELETE:
        refusal = read_only or checks.check_delete(request.ttl_ms, request.if_not_exists, request.value)
    else:
        return Refusal("kind", f"kind is {kind}, it must be GET, PUT, DELETE or SCAN")
    return refusal or checks.check_conditions(
        request.ttl_ms, request.if_version_equals, request.if_not_exists, request.request_id
    )


def _go_together(kind: int, conditions: tuple[int, int, bool]) -> bool:
    """Whether these conditions are valid for a write: the quick form of what `check_request` explains."""
    ttl_ms, if_version_equals, if_not_exists = conditions
    if kind == DELETE:
        return not ttl_ms and not if_not_exists
    return ttl_ms <= TTL_MS_MAX and not (if_version_equals and if_not_exists)


def _is_splitting(replica: Replica, state: ShardState) -> bool:
    return state.sealed or replica.open_split() is not None


class Proposal:
    """Writes of one shard that are proposed together, since their deadlines are close. `plan`: which of them the Raft
    host may answer by itself."""

    __slots__ = ("payloads", "plan", "requests", "size")

    def __init__(self) -> None:
        self.requests: list[Operation] = []
        self.payloads: list[bytes] = []
        self.size = 0
        self.plan: AnswerPlan | None = None


@dataclass(slots=True)
class AdmissionResult:
    """The requests of a shard, sorted into reads, proposals and refusals."""

    reads: list[Admitted] = field(default_factory=list)
    proposals: dict[int, Proposal] = field(default_factory=dict)  # by their timeout in milliseconds
    refused: list[Reply] = field(default_factory=list)
    gate: WriteGate | None = None  # None: there was no write


class Admission:
    """Decides which gets, puts and deletes a shard takes."""

    def __init__(self, shards: ShardAccess) -> None:
        self._shards = shards

    def sort(
        self, requests: Sequence[Operation], replica: Replica, state: ShardState, stamps: FrameStamps
    ) -> AdmissionResult:
        """Check requests for one shard, and encode the writes as log entries. The checks run for each request, so they
        are inline, and `check_request` runs only for an unusual one."""
        result = AdmissionResult()
        shards = self._shards
        mirror_term = 0  # the leader's term, if the shard was part of a mirror
        keys = [request.key for request in requests]
        for request, key, is_owned in zip(requests, keys, state.own(keys), strict=True):
            kind = request.kind
            value = request.value
            epoch = request.epoch
            size = len(key) + len(value) + OVERHEAD_BYTES
            is_routed = is_owned and (not epoch or epoch == state.epoch) and 0 < len(key) <= KEY_BYTES_MAX
            if kind == GET:
                if not is_routed or request.consistency not in CONSISTENCIES or request.read_mode not in READ_MODES:
                    result.refused.append(self.refusal(request, state, splitting=_is_splitting(replica, state)))
                elif shards.budget.take(size):
                    result.reads.append((request, size))
                else:
                    result.refused.append(replies.rate_limited(request))
                continue
            if (gate := result.gate) is None:
                gate = result.gate = shards.gate(replica, state)
                if gate.role is not None and replica.mirror_progress() is not None:
                    mirror_term = gate.role.term
            conditions = (request.ttl_ms, request.if_version_equals, request.if_not_exists)
            request_id = request.request_id
            is_plain = (
                gate.read_only is None
                and len(value) <= gate.limits.value_bytes_max
                and len(request_id) <= _SHORT_ID
                and (conditions == _NO_CONDITIONS or _go_together(kind, conditions))
                and (kind == PUT or not value)
            )
            is_valid = is_plain or check_request(request, gate.limits, gate.read_only) is None
            if not is_routed or not is_valid:
                result.refused.append(self.refusal(request, state, gate, splitting=_is_splitting(replica, state)))
            elif not gate.is_leader:
                result.refused.append(replies.not_leader(request, shards.hints, gate.role))
            elif mirror_term and (reply := replies.refused_by_mirror(request, request_id, replica, mirror_term)):
                result.refused.append(reply)
            elif gate.no_space is not None and kind == PUT:
                result.refused.append(replies.refused(request, gate.no_space))
            elif (request.if_version_equals or request.if_not_exists) and is_lost(replica, key):
                result.refused.append(replies.unreadable(request, replica))
            elif not shards.budget.take(size):
                result.refused.append(replies.rate_limited(request))
            else:
                timeout_ms = shards.deadlines.bucket(request)
                if (proposal := result.proposals.get(timeout_ms)) is None:
                    proposal = result.proposals[timeout_ms] = Proposal()
                payload = write_payload(stamps.ms(replica), key, value, kind == DELETE, epoch, *conditions, request_id)
                proposal.requests.append(request)
                proposal.payloads.append(payload)
                proposal.size += size
        return result

    def refusal(
        self, request: Operation, state: ShardState | None, gate: WriteGate | None = None, *, splitting: bool = False
    ) -> Reply:
        """The reply to a request that this replica cannot take. `state` None: the node has no replica of the shard.
        `splitting`: a key that the shard does not own may belong to one of its children. Otherwise a sender that knows
        the shard's epoch has named the wrong shard, and gets INVALID_ARGUMENT."""
        if gate is None:
            refusal = check_request(request, self._shards.limits)
        else:
            refusal = check_request(request, gate.limits, gate.read_only)
        if refusal is not None:
            return replies.refused(request, refusal)
        if state is None or not state.admits(request.epoch, request.key) or splitting:
            return replies.moved(request, self._shards.hints)
        return replies.refused(request, Refusal("shard_id", "shard_id does not match key's resolved shard"))
