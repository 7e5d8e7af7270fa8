"""The path of requests through a storage node, from the incoming frame to the replies: `RequestHandler.handle`.

Gets, puts and deletes are grouped by shard and checked (`admission.py`). If their deadlines are close, the
writes of a shard are proposed to its log in one call, and its STRONG gets share a read barrier (`reads/turn_reads.py`).
Requests of another kind go to the part of the node that `request_kinds.py` names for it. Unknown kinds
are refused.

Many writes and plain gets never come here. While the lane of their shard is open (`fast_path_lanes.py`), the Raft host
takes most puts, deletes and simple transactions by itself, and `serving/fast_path_reads.py` answers most reads. A
check or a count that is only here or in `txns/txn_requests.py` misses them.

Invariant: each request gets exactly one reply.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple, Protocol

from flotta_cluster.requests.request_kinds import KEYS, KINDS, SCANS
from flotta_consensus.api import AnsweredByHost, Committed, Outcome, Unknown
from flotta_native import FastPathLanes, RequestRules
from flotta_proto.flotta.cross_shard_pb2 import Verdict
from flotta_proto.flotta.storage_pb2 import (
    DECIDE,
    DECIDE_QUERIED,
    FINISH,
    PREPARE,
    PUT,
    TXN,
    Operation,
    OperationFrame,
    ReadBarrier,
    Reply,
    ReplyFrame,
)

from flotta_storage.core.locking.key_locks import Footprint
from flotta_storage.core.shard_state import ShardState
from flotta_storage.core.write_runs import WriteResults
from flotta_storage.core.writes import WriteKind, WriteResult
from flotta_storage.cross_shard.reservations import Reservations
from flotta_storage.reads.turn_reads import TurnReads
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.replicas.stamps import FrameStamps
from flotta_storage.requests import replies
from flotta_storage.requests.budget import OVERHEAD_BYTES
from flotta_storage.requests.connection import NOT_CHARGED, Answer, FrameObserver
from flotta_storage.requests.locked_requests import LockedRequests
from flotta_storage.requests.replies import NOT_SERVING
from flotta_storage.requests.shard_access import ShardAccess
from flotta_storage.scans.scan_requests import ShardScanner
from flotta_storage.serving.admission import Admission, AdmissionResult, Proposal
from flotta_storage.serving.early_answers import check_early_answer, plan_of
from flotta_storage.serving.fast_path_lanes import FastPathControl
from flotta_storage.serving.tracing import RequestTracer
from flotta_storage.txns.txn_command import TxnKind, TxnOutcome
from flotta_storage.txns.txn_replies import txn_reply
from flotta_storage.views.write_pauses import WritePauses

_ABOUT_KEYS: Final = frozenset(number for number, kind in KINDS.items() if kind.part == KEYS)
_OPEN_LANES: Final = (TXN, PREPARE, DECIDE, DECIDE_QUERIED)


class RequestPart(Protocol):
    """A part of the node that checks and serves its kinds of requests itself."""

    def take(self, requests: Sequence[Operation], answer: Answer) -> None:
        """Answer each request once, now or later."""
        ...


class _Readers(NamedTuple):
    """The parts that serve gets and scans."""

    gets: TurnReads
    scans: ShardScanner


class RequestHandler:
    """Routes each request of a frame to the part of the node that serves it.

    Answers UNAVAILABLE before `attach` and after `detach`.
    """

    def __init__(self, shards: ShardAccess, observer: FrameObserver, tracer: RequestTracer | None = None) -> None:
        self._shards = shards
        self._observer = observer
        self._tracer = tracer
        self._admission = Admission(shards)
        self._serving: _Readers | None = None
        self._lanes: FastPathControl | None = None
        self.parts: Mapping[str, RequestPart] = {}
        self.locked = LockedRequests(shards, self._route)
        self.pauses = WritePauses(shards, self._route)
        self._reservations = Reservations(shards, self.locked, self._route)
        self.contention = self._reservations.contention

    def handle(
        self, requests: Sequence[Operation], answer: Answer, link: int = 0, barriers: Sequence[ReadBarrier] = ()
    ) -> None:
        """Take the requests of a frame and return at once. `answer` gets the replies in one or more lists, some of them
        before this returns.

        `link`: the native link that the frame came by, on which the Raft host may answer puts itself; 0: none.
        `barriers`: read barriers that are done already for the reads of this frame."""
        self._observer.frame(len(requests))
        if self._tracer is not None:
            traced = self._tracer.around(requests, answer)
            if traced is not answer:
                answer, link = traced, 0  # replies of the Raft host would not end the spans
        self._route(self._reservations.divert(requests, answer), answer, link, barriers)

    def _route(
        self, requests: Sequence[Operation], answer: Answer, link: int = 0, barriers: Sequence[ReadBarrier] = ()
    ) -> None:
        shards = self._shards
        if self._serving is None:
            answer([replies.unavailable(request, NOT_SERVING) for request in requests], NOT_CHARGED)
            return
        serving = self._serving
        if self._lanes is not None:
            shards.budget.note_elsewhere(*self._lanes.in_work())

        by_shard: dict[str, list[Operation]] = {}
        by_part: dict[str, list[Operation]] = {}
        for request in self.pauses.divert(requests, answer):
            if shards.stalled and (refusal := shards.refuse_if_stalled(request)) is not None:
                answer([refusal], NOT_CHARGED)
            elif request.kind in _ABOUT_KEYS:
                by_shard.setdefault(request.shard_id, []).append(request)
            elif (kind := KINDS.get(request.kind)) is not None:
                by_part.setdefault(kind.part, []).append(request)
            else:
                answer([replies.unknown_kind(request)], NOT_CHARGED)
        read_indexes = _read_indexes(barriers) if barriers else {}
        lanes = self._lanes if link else None
        if scans := by_part.pop(SCANS, None):
            serving.scans.take(scans, answer, read_indexes, lanes.open_for_gets if lanes else None)
        for part, for_part in by_part.items():
            self.parts[part].take(for_part, answer)

        refused: list[Reply] = []
        stamps = FrameStamps(shards.stamps)
        if lanes is not None and by_part:
            self._open_for_txns(lanes, [*by_part.get("transactions", ()), *by_part.get("parts", ())], stamps)
        for shard_id, for_shard in by_shard.items():
            replica = shards.replicas.of_shard(shard_id)
            state = replica.state() if replica is not None else None
            if replica is None or state is None:
                refused += [self._admission.refusal(request, None) for request in for_shard]
                continue
            stamps.next_shard()
            admitted = self._admission.sort(for_shard, replica, state, stamps)
            refused += admitted.refused
            if link and admitted.proposals:  # before the reads, which may have entries applied
                self._prepare_fast_path(link, replica, state, admitted, stamps)
            if admitted.reads:
                read_index = read_indexes.get(replica.group)
                self._start_reads(serving, replica, admitted, answer, read_index, lanes)
            for timeout_ms, proposal in admitted.proposals.items():
                done = partial(self._answer_writes, proposal, answer, replica, stamps.now_ms)
                shards.groups.propose_many_with(replica.group, proposal.payloads, done, timeout_ms, proposal.plan)
        if refused:
            answer(refused, 0)

    def _prepare_fast_path(
        self, link: int, replica: Replica, state: ShardState, admitted: AdmissionResult, stamps: FrameStamps
    ) -> None:
        """Let the host answer these writes, and take the next ones. The state must be the one that was checked."""
        for proposal in admitted.proposals.values():
            proposal.plan = plan_of(link, replica, state.table, proposal.requests, stamps.now_ms)
        if self._lanes is not None and admitted.gate is not None:
            self._lanes.open_for_writes(replica, state, admitted.gate, stamps)

    def _start_reads(
        self,
        readers: _Readers,
        replica: Replica,
        admitted: AdmissionResult,
        answer: Answer,
        read_index: int | None,
        lanes: FastPathControl | None,
    ) -> None:
        replica.reads += len(admitted.reads)
        if lanes is not None and read_index is None and self._shards.groups.is_leader(replica.group):
            lanes.open_for_gets(replica)
        readers.gets.add(replica, admitted.reads, answer, read_index)

    def _open_for_txns(self, lanes: FastPathControl, requests: Sequence[Operation], stamps: FrameStamps) -> None:
        """Open the lanes of shards that admit a simple transaction, or a part of one across shards, now."""
        for request in {
            operation.shard_id: operation for operation in requests if operation.kind in _OPEN_LANES
        }.values():
            if request.kind != TXN or RequestRules.is_simple_txn(request.value):
                self._open_if_admitted(lanes, request, stamps, has_key=True)

    def _renew_lanes(self) -> None:
        """Keep busy lanes open. Otherwise each shard would send some writes through Python every second."""
        if self._lanes is not None and (shard_ids := self._lanes.take_renewals()):
            stamps = FrameStamps(self._shards.stamps)
            for shard_id in shard_ids:
                self._open_if_admitted(self._lanes, Operation(kind=PUT, shard_id=shard_id), stamps, has_key=False)

    def _open_if_admitted(
        self, lanes: FastPathControl, request: Operation, stamps: FrameStamps, *, has_key: bool
    ) -> None:
        shard = self._shards.admit(request, has_key=has_key)
        if not isinstance(shard, Reply):
            stamps.next_shard()
            lanes.open_for_writes(shard.replica, shard.state, shard.gate, stamps)

    def undecided_applied(
        self, group: int, operations: bytes, results: Mapping[int, WriteResult | TxnOutcome | Verdict | None]
    ) -> bytes:
        """Implements `UndecidedApplied`."""
        hints = self._shards.hints
        replica = self._shards.replicas.kept(group)
        now_ms = self._shards.stamps.estimate_ms()
        group_ms = now_ms if replica is None else replica.machine.group_time_ms()
        answers = []
        for request, result in zip(OperationFrame.FromString(operations).operations, results.values(), strict=True):
            if result is None and request.kind == FINISH:  # it is committed, and cannot fail
                answers.append(replies.done(request, time_ms=now_ms))
            elif result is None:
                answers.append(replies.without_result(request, Unknown("not applied here"), hints))
            elif isinstance(result, Verdict):
                answers.append(replies.done(request, result.SerializeToString(), time_ms=now_ms))
            elif isinstance(result, TxnOutcome):
                answers.append(txn_reply(request, result, hints, now_ms, group_ms))
            else:
                answers.append(replies.written(request, result, hints, now_ms, group_ms))
        self._observer.answered(answers)
        self._renew_lanes()
        return ReplyFrame(replies=answers).SerializeToString()

    def _answer_writes(
        self, proposal: Proposal, answer: Answer, replica: Replica, now_ms: int, outcomes: list[Outcome]
    ) -> None:
        """Reply to writes by the outcomes of their entries, but for those that the host has answered."""
        hints = self._shards.hints
        group_ms = replica.machine.group_time_ms()
        answers = list[Reply]()
        answered = 0
        answered_size = 0
        parked_size = 0
        for request, outcome in zip(proposal.requests, outcomes, strict=True):
            if isinstance(outcome, AnsweredByHost) and proposal.plan is not None:
                check_early_answer(outcome, proposal.plan)
                answered += 1
                answered_size += len(request.key) + len(request.value) + OVERHEAD_BYTES
            elif not isinstance(outcome, Committed):
                answers.append(replies.without_result(request, outcome, hints))
            elif outcome.result.kind is WriteKind.LOCKED:
                size = len(request.key) + len(request.value) + OVERHEAD_BYTES
                parked_size += size
                self.locked.park(
                    replica, request, size, answer, Footprint(writes=(request.key,)), outcome.result.version
                )
            else:
                answers.append(replies.written(request, outcome.result, hints, now_ms, group_ms))
        if answered:
            self._shards.budget.answered(answered, answered_size)
            self._observer.done(answered)
        if answers:
            answer(answers, proposal.size - answered_size - parked_size)

    def fast_path_applied(self, revisions: Sequence[int], results: Sequence[WriteResult | TxnOutcome]) -> None:
        """Compare writes that the Raft host took and answered by itself with what they came to. RuntimeError if one
        differs. `revisions`: those that the clients received."""
        if not (isinstance(results, WriteResults) and results.revisions_if_done() == revisions):
            for revision, result in zip(revisions, results, strict=True):
                is_done = result.kind is WriteKind.OK or result.kind is TxnKind.DONE
                if not is_done or result.revision != revision or result.duplicate:
                    raise RuntimeError(f"a write was answered with revision {revision}, but its result is {result}")
        self._observer.done(len(results))
        self._renew_lanes()

    @property
    def no_puts(self) -> str:
        """Why the node takes no puts, though it takes deletes; empty: it takes both."""
        return self._shards.disk_shortage

    @no_puts.setter
    def no_puts(self, reason: str) -> None:
        if reason != self.no_puts:
            self._shards.disk_shortage = reason
            self._shards.replicas.gate_changed()

    def open_lanes(self, lanes: FastPathLanes) -> None:
        """From now on, a write or a plain get opens the lane of its shard (`fast_path_lanes.py`). While the lane is
        open, few others come here."""
        self._lanes = FastPathControl(lanes, self._shards)

    def attach(self, reads: TurnReads, scans: ShardScanner, parts: Mapping[str, RequestPart]) -> None:
        """Serve requests from now on. `parts`: by the names in `request_kinds.py`."""
        self._serving = _Readers(reads, scans)
        self.parts = {**parts, "reservations": self._reservations}

    def detach(self) -> None:
        """Take nothing more. Writes and reads that are under way still get their answers; scans end."""
        self._shards.replicas.gate_changed()
        self._shards.parking.close()
        if self._serving is not None:
            self._serving.scans.close()
        self._serving = None


def _read_indexes(barriers: Sequence[ReadBarrier]) -> dict[int, int]:
    """By group, the highest entry that a state needs for the reads of a frame. An unset index is no barrier."""
    return dict(sorted([(barrier.group_id, barrier.index) for barrier in barriers if barrier.index]))
