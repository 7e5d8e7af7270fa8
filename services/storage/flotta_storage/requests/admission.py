"""Decides which gets, puts, deletes and scans a shard takes, and makes the replies to the others, which never reach the
log. Versions are compared later. Many plain puts and gets do not pass here (`request_handler.py`)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from flotta_cluster.requests.request_limits import KEY_BYTES_MAX, REQUEST_ID_BYTES_MAX, TTL_MS_MAX
from flotta_consensus.api import AnswerPlan, RoleChange
from flotta_proto.flotta.storage_pb2 import DELETE, GET, PUT, SCAN, SCAN_INDEX, Operation, Reply

from flotta_storage.cluster.stamps import FrameStamps
from flotta_storage.core import limits as checks
from flotta_storage.core.limits import CONSISTENCIES, READ_MODES, Limits, Refusal
from flotta_storage.core.shard_state import ShardState
from flotta_storage.core.writes import write_payload
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.requests import replies
from flotta_storage.requests.budget import OVERHEAD_BYTES, Admitted
from flotta_storage.requests.shard_access import ShardAccess
from flotta_storage.scans.scan_cursor import check_scan

_SCANS: Final = (SCAN, SCAN_INDEX)
_NO_CONDITIONS: Final = (0, 0, False)
_SHORT_ID: Final = REQUEST_ID_BYTES_MAX // 4
"""A character has at most four bytes, so an id of at most this many characters is never too long."""


def check_request(request: Operation, limits: Limits) -> Refusal | None:
    """The first field that is invalid for every shard of the table."""
    kind = request.kind
    if kind in _SCANS:
        refusal = check_scan(request.scan) or checks.check_shard_id(request.shard_id)
        return refusal or checks.check_read(request.consistency, request.read_mode)
    refusal = checks.check_key(request.key) or checks.check_shard_id(request.shard_id)
    if refusal is not None:
        return refusal
    if kind == GET:
        return checks.check_read(request.consistency, request.read_mode)
    if kind == PUT:
        refusal = checks.check_writable(limits) or checks.check_value(request.value, limits)
    elif kind == DELETE:
        refusal = checks.check_writable(limits) or checks.check_delete(
            request.ttl_ms, request.if_not_exists, request.value
        )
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


class Proposal:
    """Writes of one shard that are proposed together, since their deadlines are close. `plan`: which of them the Raft
    host may answer by itself."""

    __slots__ = ("payloads", "plan", "requests", "size")

    def __init__(self) -> None:
        self.requests: list[Operation] = []
        self.payloads: list[bytes] = []
        self.size = 0
        self.plan: AnswerPlan | None = None


class AdmissionResult(NamedTuple):
    reads: list[Admitted]
    scans: list[Admitted]
    proposals: dict[int, Proposal]  # by their timeout in milliseconds
    refused: list[Reply]


class Admission:
    def __init__(self, shards: ShardAccess) -> None:
        self._shards = shards
        self.no_puts = ""  # why no put is taken, though deletes are

    def no_puts_for(self, shard_id: str) -> str:
        """Why this shard takes no puts: this node lacks space, or too many of its voters do."""
        hints = self._shards.hints
        if self.no_puts or not hints.has_full_nodes or (replica := self._shards.replicas.of_shard(shard_id)) is None:
            return self.no_puts
        return hints.full_quorum(shard_id, replica.machine.members())

    def sort(
        self,
        requests: Sequence[Operation],
        replica: Replica,
        state: ShardState,
        role: RoleChange | None,
        stamp: FrameStamps,
        limits: Limits,
    ) -> AdmissionResult:
        """Check requests for one shard, and encode the writes as log entries. `limits`: of the shard's table."""
        reads, scans, proposals, refused = found = AdmissionResult([], [], {}, [])
        splitting = state.sealed or replica.open_split() is not None
        leads, no_puts = role is not None and role.is_leader, self.no_puts_for(replica.shard_id)
        budget, deadlines, hints = self._shards.budget, self._shards.deadlines, self._shards.hints
        term = role.term if role is not None and replica.mirror_progress() is not None else 0  # 0: it was no mirror
        keys = [request.key for request in requests]
        for request, key, owned in zip(requests, keys, state.own(keys), strict=True):
            kind, value, epoch = request.kind, request.value, request.epoch
            if kind in _SCANS:
                self._admit_scan(request, state, scans, refused)
                continue
            conditions, request_id = _NO_CONDITIONS, ""
            if kind == GET:
                plain = request.consistency in CONSISTENCIES and request.read_mode in READ_MODES
            else:
                conditions = (request.ttl_ms, request.if_version_equals, request.if_not_exists)
                request_id = request.request_id
                plain = len(value) <= limits.value_bytes_max and len(request_id) <= _SHORT_ID
                plain = plain and (conditions == _NO_CONDITIONS or _go_together(kind, conditions))
                plain = plain and (kind == PUT or (kind == DELETE and not value))
            plain = plain and 0 < len(key) <= KEY_BYTES_MAX
            size = len(key) + len(value) + OVERHEAD_BYTES
            fits = plain or check_request(request, limits) is None
            if not fits or not owned or (epoch and epoch != state.epoch):
                refused.append(self.refusal(request, state, limits, splitting=splitting))
            elif kind != GET and not leads:
                refused.append(replies.not_leader(request, hints, role))
            elif term and kind != GET and (no := replies.refused_by_mirror(request, request_id, replica, term)):
                refused.append(no)
            elif no_puts and kind == PUT:
                refused.append(replies.no_room(request, no_puts))
            elif not budget.take(size):
                refused.append(replies.rate_limited(request))
            elif kind == GET:
                reads.append((request, size))
            else:
                proposal = proposals.get(timeout_ms := deadlines.bucket(request))
                if proposal is None:
                    proposal = proposals[timeout_ms] = Proposal()
                proposal.requests.append(request)
                payload = write_payload(stamp.ms(replica), key, value, kind == DELETE, epoch, *conditions, request_id)
                proposal.payloads.append(payload)
                proposal.size += size
        return found

    def _admit_scan(self, request: Operation, state: ShardState, scans: list[Admitted], refused: list[Reply]) -> None:
        """A scan has no key that the shard could own. So its epoch decides; without one the shard answers, and the
        reply says which keys it owns. A sealed shard owns none, and refuses all scans."""
        epoch, scan = request.epoch, request.scan
        size = OVERHEAD_BYTES + (scan.bytes_max or self._shards.limits.value_bytes_max)
        if check_request(request, self._shards.limits) is not None or (epoch and epoch != state.epoch) or state.sealed:
            refused.append(self.refusal(request, state))
        elif not self._shards.budget.take_of_half(size):
            refused.append(replies.rate_limited(request))
        else:
            scans.append((request, size))

    def refusal(
        self, request: Operation, state: ShardState | None, limits: Limits | None = None, *, splitting: bool = False
    ) -> Reply:
        """The reply to a request that this replica cannot take. `state` None: the node has no replica of the shard.
        `splitting`: a key that the shard does not own may belong to one of its children. Otherwise a sender that knows
        the shard's epoch has named the wrong shard, and gets INVALID_ARGUMENT."""
        refusal = check_request(request, limits or self._shards.limits)
        if refusal is not None:
            return replies.refused(request, refusal)
        if state is None or not state.admits(request.epoch, request.key) or splitting:
            return replies.moved(request, self._shards.hints)
        return replies.refused(request, Refusal("shard_id", "shard_id does not match key's resolved shard"))
