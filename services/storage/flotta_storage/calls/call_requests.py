"""Calls of operators' functions, from the request to the reply.

The shard's leader runs a function in a thread, and logs what it has read and written. Waiting calls of a shard run
together in rounds (`call_rounds.py`), and each round becomes one `kv.calls` entry. The entry takes effect only if all
rows that the functions have read are still the same; otherwise the calls without an answer run again. So followers
never run a function, and it may behave differently on each machine.

Invariants: each call is answered once. A call that waits or runs is answered `LOOK_EVERY_S` after its deadline at the
latest, or after a later deadline of its retries. A call whose round is being logged may get its reply later: at the
last deadline of the round. While a call is open, a retry with the same request id does not run again, but gets the
same reply. A call without a request id runs each time that it is sent.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Sequence
from functools import partial
from typing import Final

from flotta_consensus.api import StateCorrupt
from flotta_proto.flotta.storage_pb2 import CALL, Operation, Reply
from flotta_proto.flotta.txn_pb2 import CallManyRequest, CallRequest, Invocation
from flotta_runtime.logging import get_logger
from google.protobuf.message import DecodeError

from flotta_storage.calls.call_rounds import Offload, ProposedRound, Rounds
from flotta_storage.calls.functions import Functions, PreparedCall
from flotta_storage.calls.waiting_calls import BatchedCall, BatchReply, WaitingCall
from flotta_storage.core.limits import Refusal, check_key, check_request_id
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.requests import replies
from flotta_storage.requests.budget import OVERHEAD_BYTES
from flotta_storage.requests.connection import Answer, Outbox
from flotta_storage.requests.shard_access import ShardAccess
from flotta_storage.waiting.waiters import Blocked

ROUND_CALLS: Final = 256  # calls in one round, so that no round takes long
WAITING_MAX: Final = 4_096  # waiting calls of a shard
LOOK_EVERY_S: Final = 0.25
LOCK_MARGIN_MS: Final = 200  # a call stops waiting for a lock this long before its deadline
PAUSE_S: Final = 0.002  # before a single call runs again


class Calls:
    """Queues the function calls of each shard, and runs them in rounds.

    `offload` runs a function in a thread, and returns its result.
    """

    def __init__(
        self,
        shards: ShardAccess,
        functions: Functions | None,
        offload: Offload,
    ) -> None:
        self._shards = shards
        self._functions = functions
        self._waiting: dict[str, deque[WaitingCall]] = {}  # by shard; each has a task
        self._open: dict[tuple[str, bytes, str], WaitingCall] = {}  # by shard, key and request id
        self._out = Outbox()
        self._timer: asyncio.TimerHandle | None = None
        self._rounds = Rounds(shards, functions, offload, self._out)
        self._log = get_logger("storage.calls")
        self._begun: asyncio.Queue[str] = asyncio.Queue()  # shards that need a task

    def take(self, requests: Sequence[Operation], answer: Answer) -> None:
        admitted: dict[tuple[str, int], int] = {}  # (shard, epoch) -> number of the table's shards
        now_ms = self._shards.groups.now_ms()
        deadlines = self._shards.deadlines
        budget = self._shards.budget
        refused: list[Reply] = []
        for request in requests:
            shard_id = request.shard_id
            epoch = request.epoch
            shard_count = admitted.get((shard_id, epoch))
            if shard_count is None:
                admission = self._admitted(request)
                if isinstance(admission, Reply):
                    refused.append(admission)
                    continue
                shard_count = admission
                if epoch:  # without an epoch, the key of each call decides
                    admitted[shard_id, epoch] = shard_count
            size = len(request.key) + len(request.value) + OVERHEAD_BYTES
            until_ms = now_ms + deadlines.of(request)
            if request.kind == CALL:
                prepared = self._prepared(request.request_id, request.value)
                if isinstance(prepared, Refusal):
                    refused.append(replies.refused(request, prepared))
                elif self._is_full(shard_id, 1) or not budget.take(size):
                    refused.append(replies.rate_limited(request))
                else:
                    call = WaitingCall(request, epoch, prepared, until_ms, self._out, answer, size)
                    self._wait(shard_id, (call,))
                continue
            many = _many_in(request)
            if isinstance(many, Refusal):
                refused.append(replies.refused(request, many))
            elif self._is_full(shard_id, len(many)) or not budget.take(size):
                refused.append(replies.rate_limited(request))
            else:
                answers = BatchReply(request, len(many), shard_count, self._out, answer, size)
                self._wait(shard_id, self._prepared_many(many, epoch if shard_count == 1 else 0, until_ms, answers))
        self._out.send()
        if refused:
            answer(refused, 0)

    def _admitted(self, request: Operation) -> int | Reply:
        """The number of the table's shards, or the reply that refuses the call."""
        admitted = self._shards.admit(request)
        if isinstance(admitted, Reply):
            return admitted
        refusal = admitted.gate.read_only or admitted.gate.no_space
        if refusal is not None:
            return replies.refused(request, refusal)
        return admitted.state.shard_count

    def _is_full(self, shard_id: str, more: int) -> bool:
        return len(self._waiting.get(shard_id, ())) + more > WAITING_MAX

    def _wait(self, shard_id: str, calls: Sequence[WaitingCall]) -> None:
        self._queue(shard_id, [call for call in calls if not self._is_retry(shard_id, call)])

    def _unlocked(self, shard_id: str, replica: Replica, call: WaitingCall, blocked: Blocked | None) -> None:
        if blocked is not None:
            call.answer(self._shards.locked(call.as_request(), replica, blocked))
            self._out.send()
        else:
            self._queue(shard_id, [call])

    def _queue(self, shard_id: str, calls: Sequence[WaitingCall]) -> None:
        waiting = self._waiting.get(shard_id)
        if waiting is None and calls:
            waiting = self._waiting[shard_id] = deque()
            self._begun.put_nowait(shard_id)
        if waiting is not None:
            waiting.extend(calls)
        if self._timer is None and self._waiting:
            self._timer = asyncio.get_running_loop().call_later(LOOK_EVERY_S, self._check_deadlines)

    def _is_retry(self, shard_id: str, call: WaitingCall) -> bool:
        """Whether the call retries one that is still open, whose reply it gets."""
        if not call.request_id:
            return False
        name = (shard_id, call.key, call.request_id)
        first = self._open.get(name)
        if first is not None and not first.is_over:
            if first.value() != call.value():  # another call under the same id: the log refuses it
                return False
            if first.answers(call):
                return True
        self._open[name] = call
        return False

    def _check_deadlines(self) -> None:
        """Answer calls whose deadline has passed, even while a function hangs."""
        self._timer = None
        self._open = {name: call for name, call in self._open.items() if not call.is_over}
        self._rounds.end_late(self._waiting.values())
        for waiting in self._waiting.values():
            if any(call.is_answered for call in waiting):
                left = [call for call in waiting if not call.is_answered]
                waiting.clear()
                waiting.extend(left)
        if self._waiting or self._open:
            self._timer = asyncio.get_running_loop().call_later(LOOK_EVERY_S, self._check_deadlines)

    def _prepared(self, request_id: str, value: bytes | Invocation) -> PreparedCall | Refusal:
        refusal = check_request_id(request_id) if request_id else None
        if refusal is not None:
            return refusal
        if self._functions is None:
            return Refusal(
                "function", "the storage nodes have no functions: set `functions` in their settings to a Python module"
            )
        try:
            call = value if isinstance(value, Invocation) else Invocation.FromString(value)
        except DecodeError:
            return Refusal("call", "call is malformed")
        return self._functions.prepared(call)

    def _prepared_many(
        self, many: Sequence[CallRequest], epoch: int, until_ms: int, answers: BatchReply
    ) -> list[WaitingCall]:
        """The calls of a request that can run; all others are answered. Without an epoch, the key of each call decides
        whether the shard takes it."""
        calls: list[WaitingCall] = []
        for place, request in enumerate(many):
            key = request.key
            request_id = request.ctx.request_id if request.HasField("ctx") else ""
            prepared = (check_key(key) if key else None) or self._prepared(request_id, request.call)
            if isinstance(prepared, Refusal):
                answers.answer(place, replies.refused(answers.request, prepared))
            else:
                calls.append(BatchedCall(request, key, request_id, place, epoch, prepared, until_ms, answers))
        return calls

    async def run(self) -> None:
        """Serve shards until cancelled."""
        async with asyncio.TaskGroup() as shards:
            while True:
                shards.create_task(self._serve(await self._begun.get()))

    async def _serve(self, shard_id: str) -> None:
        """Run rounds until no call of the shard waits. One round runs while the one before it is logged."""
        waiting = self._waiting[shard_id]
        most = ROUND_CALLS
        logged: ProposedRound | None = None
        while waiting or logged is not None:
            begun: ProposedRound | None = None
            left: list[WaitingCall] = []
            if waiting and (logged is None or not logged.has_failed):
                taken = [waiting.popleft() for _ in range(min(most, len(waiting)))]
                begun, left = await self._begin(shard_id, taken, logged)
                self._out.send()
            if logged is None:
                waiting.extendleft(reversed(left))
                logged = begun
                continue
            again = await logged.settled
            if logged.is_done:
                waiting.extendleft(reversed(left))
                most = min(2 * most, ROUND_CALLS)
                logged = begun
                continue
            # If the next round has read rows that this one did not write after all, it fails, too.
            left = [*(await begun.settled), *left] if begun is not None else left
            waiting.extendleft(reversed(left))
            # One call whose rows change all the time, or that is repeated all the time, must not stop the others.
            if len(logged.calls) > 1:
                most = (len(logged.calls) + 1) // 2
                waiting.extendleft(reversed(again))
            elif logged.waits_for is not None and again:
                done = partial(self._unlocked, shard_id, logged.replica, again[0])
                until_ms = again[0].until_ms - LOCK_MARGIN_MS
                self._shards.parking.until_unlocked(logged.replica, logged.waits_for, until_ms, done, logged.after_vote)
            else:
                waiting.extend(again)
                await asyncio.sleep(PAUSE_S)
            logged = None
        del self._waiting[shard_id]

    async def _begin(
        self, shard_id: str, calls: Sequence[WaitingCall], before: ProposedRound | None
    ) -> tuple[ProposedRound | None, list[WaitingCall]]:
        """Begin a round. An error of the node itself ends these calls only, and not those of all shards."""
        if not calls:
            return None, []
        try:
            return await self._rounds.begin(shard_id, calls, before)
        except StateCorrupt:
            text = f"rows of {shard_id} cannot be read on this node; nothing was written"
            reply = replies.unavailable
        except Exception as error:
            self._log.exception("calls failed", shard=shard_id)
            text = f"the storage node failed: {type(error).__name__}; the call may have been applied"
            reply = replies.failed
        for call in calls:
            call.answer(reply(call.as_request(), text))
        return None, []


def _many_in(request: Operation) -> Sequence[CallRequest] | Refusal:
    try:
        return CallManyRequest.FromString(request.value).calls or Refusal("calls", "calls has no entries")
    except DecodeError:
        return Refusal("calls", "calls is malformed")
