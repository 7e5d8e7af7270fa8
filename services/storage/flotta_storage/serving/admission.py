"""Decides which gets, puts and deletes a shard takes, and makes the replies to the others, which never reach the
log. Versions are compared later. Many plain puts and gets do not pass here (`request_handler.py`)."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

from flotta_cluster.features import Feature
from flotta_consensus.api import AnswerPlan
from flotta_native import RequestRules
from flotta_proto.flotta.storage_pb2 import DELETE, GET, PUT, Operation, Reply

from flotta_storage.core import limits as checks
from flotta_storage.core.limits import Limits, Refusal
from flotta_storage.core.shard_state import ShardState
from flotta_storage.core.write_gate import WriteGate
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.replicas.stamps import FrameStamps
from flotta_storage.requests import replies
from flotta_storage.requests.budget import OVERHEAD_BYTES, Admitted
from flotta_storage.requests.lost_rows import is_lost
from flotta_storage.requests.shard_access import ShardAccess


def check_request(request: Operation, limits: Limits, read_only: Refusal | None = None) -> Refusal | None:
    """The first field that is invalid for every shard of the table."""
    kind = request.kind
    refusal = checks.check_key(request.key) or checks.check_shard_id(request.shard_id)
    if refusal is not None:
        return refusal
    if kind == GET:
        return checks.check_read(request.consistency, request.read_mode)
    if kind not in (PUT, DELETE):
        return Refusal("kind", f"kind is {kind}, it must be GET, PUT, DELETE or SCAN")
    return read_only or checks.check_write(request, len(request.value), limits)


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
        """Check requests for one shard, and encode the writes as log entries."""
        result = AdmissionResult()
        shards = self._shards
        mirror_term = 0  # the leader's term, if the shard was part of a mirror
        keys = [request.key for request in requests]
        for request, key, is_owned in zip(requests, keys, state.own(keys), strict=True):
            kind = request.kind
            value = request.value
            epoch = request.epoch
            size = len(key) + len(value) + OVERHEAD_BYTES
            is_routed = is_owned and (not epoch or epoch == state.epoch) and checks.check_key(key) is None
            if kind == GET:
                if not is_routed or checks.check_read(request.consistency, request.read_mode):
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
            request_id = request.request_id
            is_valid = gate.read_only is None and checks.check_write(request, len(value), gate.limits) is None
            if not is_routed or not is_valid:
                result.refused.append(self.refusal(request, state, gate, splitting=_is_splitting(replica, state)))
            elif not gate.is_leader:
                result.refused.append(replies.not_leader(request, shards.hints, gate.role))
            elif mirror_term and (reply := replies.refused_by_mirror(request, request_id, replica, mirror_term)):
                result.refused.append(reply)
            elif gate.no_space is not None and kind == PUT:
                result.refused.append(replies.refused(request, gate.no_space))
            elif (request.expire_at_ms or request.keep_expiry) and not gate.knows(Feature.EXPIRY_TIMES):
                result.refused.append(shards.refuse_feature(request, Feature.EXPIRY_TIMES))
            elif (request.if_version_equals or request.if_not_exists or request.keep_expiry) and is_lost(replica, key):
                result.refused.append(replies.unreadable(request, replica))
            elif not shards.budget.take(size):
                result.refused.append(replies.rate_limited(request))
            else:
                timeout_ms = shards.deadlines.bucket(request)
                if (proposal := result.proposals.get(timeout_ms)) is None:
                    proposal = result.proposals[timeout_ms] = Proposal()
                options = checks.write_options(request)
                payload = RequestRules.write_entry(
                    stamps.ms(replica), epoch, key, request_id, value, kind == DELETE, options, gate.rule.default_ttl_ms
                )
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
