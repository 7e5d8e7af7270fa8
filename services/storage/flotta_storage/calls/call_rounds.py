"""Rounds of calls: functions run one after the other over one state, and each sees what those before it wrote.

While one round is logged, the next one runs, and reads what the first has written. If the first round fails, so does
the second, unless it has read none of those writes. A function that reads a range waits for the first.

Invariants: a round never has a call together with its retry, which has the same key and request id. A call that
raises, or runs past its time limit, writes nothing. If the deadline of a call passes while its round runs,
its caller gets TIMEOUT, and the round continues: the call may still write.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial

from flotta_consensus.api import Committed, Outcome, Unknown
from flotta_proto.flotta.storage_pb2 import Operation, Reply
from flotta_proto.flotta.txn_pb2 import CommitResponse, Told
from flotta_replica.state_reads import StateReads
from flotta_runtime.logging import get_logger

from flotta_storage.calls.call_txn import Round
from flotta_storage.calls.calls_command import (
    RoundKind,
    RoundOutcome,
    calls_payload,
    done_of,
    footprint_of_round,
    round_name,
)
from flotta_storage.calls.functions import FunctionOutcome, Functions
from flotta_storage.calls.waiting_calls import WaitingCall, separate_retries
from flotta_storage.core.locking.key_locks import Footprint
from flotta_storage.core.shard_state import ShardState
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.requests import replies
from flotta_storage.requests.connection import Outbox
from flotta_storage.requests.shard_access import ShardAccess
from flotta_storage.txns.txn_command import TxnKind, TxnOutcome
from flotta_storage.txns.txn_replies import txn_reply

Offload = Callable[[Callable[[], list[FunctionOutcome | None]]], Awaitable[list[FunctionOutcome | None]]]
"""Runs a function in a thread, and returns its result."""


class ProposedRound:
    """A round whose entry is proposed. `settled`: the calls that have to run again; all others are answered by then."""

    def __init__(
        self, replica: Replica, joint: Round, calls: Sequence[WaitingCall], ran: Sequence[FunctionOutcome], now_ms: int
    ) -> None:
        self.replica = replica
        self.joint = joint
        self.calls = calls
        self.ran = ran
        self.now_ms = now_ms
        self.guarded = [call for call in calls if call.request_id]
        self.settled: asyncio.Future[list[WaitingCall]] = asyncio.get_running_loop().create_future()
        self.is_done = False
        self.waits_for: Footprint | None = None  # if it has failed at a lock
        self.after_vote = 0

    @property
    def has_failed(self) -> bool:
        return self.settled.done() and not self.is_done


class Rounds:
    """Runs the waiting function calls of a shard in rounds, and proposes each round's writes."""

    def __init__(self, shards: ShardAccess, functions: Functions | None, offload: Offload, out: Outbox) -> None:
        self._shards = shards
        self._functions = functions
        self._offload = offload
        self._out = out
        self._begun = 0
        self._running: dict[str, Sequence[WaitingCall]] = {}  # by shard
        self._slow: set[str] = set()  # shards with a warning about a slow function in this round
        self._log = get_logger("storage.calls")

    async def begin(
        self, shard_id: str, calls: Sequence[WaitingCall], before: ProposedRound | None
    ) -> tuple[ProposedRound | None, list[WaitingCall]]:
        """Run a round, and propose its entry. Returns the round, or None if there is nothing to log, and the calls that
        still have to run. `before`: the round before, unless it has failed."""
        replica = self._shards.replicas.of_shard(shard_id)
        if replica is not None:
            self._shards.groups.catch_up(replica.group)  # otherwise the functions read old rows, and run again
        state = replica.state() if replica is not None else None
        calls = self._open_calls(calls)
        role = self._shards.groups.role(replica.group) if replica is not None else None
        if replica is None or state is None or role is None:
            self._answer_moved(calls)
            return None, []
        if not role.is_leader:
            for call in calls:
                call.answer(replies.not_leader(call.as_request(), self._shards.hints, role))
            return None, []
        self._refuse_misplaced(calls, replica, state, role.term)
        known = before.guarded if before is not None else ()
        runnable, retries = separate_retries([call for call in calls if not call.is_answered], known)
        if not runnable or self._functions is None:
            return None, retries
        gate = self._shards.gate(replica, state)
        now_ms = self._shards.stamps.now_ms()
        stamp_ms = self._shards.stamps.of(replica, now_ms)
        view = StateReads(replica.machine)
        try:
            earlier = before.joint if before is not None and before.replica is replica and not before.is_done else None
            self._begun += 1
            if is_single := bool(replica.indexes().checking):  # an index checks whole log entries
                runnable, retries = runnable[:1], [*runnable[1:], *retries]
            name = round_name(role.term, self._begun, is_single=is_single)
            joint = Round(view, state, stamp_ms, gate.limits.value_bytes_max, name, earlier)
            self._out.send()
            self._running[shard_id] = runnable
            run = self._functions.run
            ran = await self._offload(
                partial(run, joint, [call.prepared for call in runnable], lambda place: not runnable[place].is_answered)
            )
        finally:
            self._running.pop(shard_id, None)
            self._slow.discard(shard_id)
            view.close()
        if replica.holds.pause is not None:
            await replica.holds.pause.over.wait()
        left = [*runnable[len(ran) :], *retries]
        done = [
            (call, ran_outcome) for call, ran_outcome in zip(runnable, ran, strict=False) if ran_outcome is not None
        ]
        if not done:
            return None, left
        refusal = self._shards.gate(replica, state).read_only
        if refusal is not None:  # the table was made read-only meanwhile
            for call, _ in done:
                call.answer(replies.refused(call.as_request(), refusal))
            return None, left
        logged = ProposedRound(
            replica, joint, [call for call, _ in done], [ran_outcome for _, ran_outcome in done], now_ms
        )
        self._propose(logged, done, stamp_ms)
        return logged, left

    def _refuse_misplaced(self, calls: Sequence[WaitingCall], replica: Replica, state: ShardState, term: int) -> None:
        """Answer the calls whose keys have moved, and those that a mirror does not take."""
        epoch = state.epoch if not state.sealed else -1
        self._answer_moved([call for call in calls if call.epoch != epoch and not state.admits(call.epoch, call.key)])
        if replica.mirror_progress() is not None:
            for call in calls:
                refused = replies.refused_by_mirror(call.as_request(), call.request_id, replica, term)
                if refused is not None:
                    call.answer(refused)

    def _propose(
        self, logged: ProposedRound, done: Sequence[tuple[WaitingCall, FunctionOutcome]], stamp_ms: int
    ) -> None:
        replica = logged.replica
        entry = logged.joint.entry()
        entry.done.extend(
            done_of(call.key, call.request_id, call.value(), ran_outcome.stored_answer())
            for call, ran_outcome in done
            if call.request_id
        )
        # The gateways of calls with an earlier deadline have answered them with TIMEOUT by then.
        timeout_ms = max(1, max(call.until_ms for call in logged.calls) - self._shards.groups.now_ms())
        payload = calls_payload(stamp_ms, entry)
        self._shards.groups.propose_many_with(replica.group, [payload], partial(self._settle, logged), timeout_ms)

    def end_late(self, waiting: Iterable[Sequence[WaitingCall]]) -> None:
        """Answer the waiting and running calls whose deadline has passed, even if a function before them still runs."""
        now_ms = self._shards.groups.now_ms()
        for shard_id, calls in self._running.items():
            late = [call for call in calls if now_ms >= call.until_ms and not call.is_answered]
            for call in late:
                call.answer(replies.without_result(call.as_request(), Unknown("it is late"), self._shards.hints))
            if late and shard_id not in self._slow:
                self._slow.add(shard_id)
                names = sorted({call.prepared.function.name for call in calls})
                self._log.warning(
                    "a function is still running after its caller's deadline", shard=shard_id, one_of=names[:8]
                )
        for calls in waiting:
            self._open_calls(calls)
        self._out.send()

    def _open_calls(self, calls: Sequence[WaitingCall]) -> list[WaitingCall]:
        """The calls that are still open. Those whose deadline has passed are answered now."""
        now_ms = self._shards.groups.now_ms()
        left = []
        for call in calls:
            if call.is_answered:
                continue
            if now_ms < call.until_ms:
                left.append(call)
            else:
                text = "the deadline passed before the function was done; nothing was written"
                call.answer(replies.unavailable(call.as_request(), text))
        return left

    def _answer_moved(self, calls: Iterable[WaitingCall]) -> None:
        """Answer calls with the address of a node that has their shard now, if one is known."""
        for call in calls:
            call.answer(replies.moved(call.as_request(), self._shards.hints))

    def _settle(self, logged: ProposedRound, outcomes: list[Outcome]) -> None:
        again: list[WaitingCall] = []
        try:
            again = self._calls_to_retry(logged, outcomes[0])
        finally:
            self._out.send()
            logged.joint.before = None  # or each round would keep all those before it
            if not logged.settled.done():
                logged.settled.set_result(again)

    def _calls_to_retry(self, logged: ProposedRound, outcome: Outcome) -> list[WaitingCall]:
        if not isinstance(outcome, Committed):
            for call in logged.calls:
                call.answer(replies.without_result(call.as_request(), outcome, self._shards.hints))
            return []
        result: RoundOutcome = outcome.result
        if result.kind is RoundKind.DONE:
            logged.is_done = True
            for call, ran_outcome in zip(logged.calls, logged.ran, strict=True):
                if ran_outcome.refusal:
                    request = call.as_request()
                    revision = result.revision
                    call.answer(
                        replies.decided(request, ran_outcome.refusal, spreads=ran_outcome.spreads, revision=revision)
                    )
                else:
                    call.done(ran_outcome.result, result.revision, logged.now_ms)
            return []
        if result.kind is RoundKind.SHARD_MOVED:
            self._answer_moved(logged.calls)
            return []
        if result.kind is RoundKind.LOCKED:
            logged.waits_for = footprint_of_round(logged.joint.entry())
            logged.after_vote = result.vote
        group_ms = logged.replica.machine.group_time_ms()
        for place, earlier in result.earlier:
            call = (logged.calls if result.kind is RoundKind.REFUSED else logged.guarded)[place]
            call.answer(self._reply_to_retry(call.as_request(), earlier, logged.now_ms, group_ms))
        return [call for call in logged.calls if not call.is_answered]

    def _reply_to_retry(self, request: Operation, earlier: TxnOutcome, now_ms: int, group_ms: int) -> Reply:
        """The reply to a repeated call: that of the first attempt, or why there is none."""
        if earlier.kind is TxnKind.DONE:
            stored_answer = Told.FromString(CommitResponse.FromString(earlier.encoded).answer)
            if stored_answer.refusal:
                return replies.decided(
                    request, stored_answer.refusal, spreads=stored_answer.spreads, revision=earlier.revision
                )
            encoded = stored_answer.result.SerializeToString()
            earlier = TxnOutcome(earlier.kind, earlier.revision, encoded, earlier.duplicate)
        return txn_reply(request, earlier, self._shards.hints, now_ms, group_ms)
