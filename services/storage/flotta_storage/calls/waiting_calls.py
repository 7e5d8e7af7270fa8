"""Calls that wait to run. Each gets its reply alone, or together with the other calls of its request.

Invariant: a call is answered once.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from flotta_cluster.requests.call_many_results import CallManyResults
from flotta_cluster.wire import field_head
from flotta_proto.flotta.storage_pb2 import CALL, Operation, Reply
from flotta_proto.flotta.txn_pb2 import CallRequest, CallResponse, Value
from flotta_proto.kvdb.gateway_pb2 import Status

from flotta_storage.calls.functions import PreparedCall
from flotta_storage.requests import replies
from flotta_storage.requests.connection import Answer, Outbox

ELSEWHERE: Final = frozenset((Status.NOT_LEADER, Status.SHARD_MOVED, Status.UNAVAILABLE))
"""Codes of calls that were not done. Another node may do such a call, or this node later."""


class WaitingCall:
    """A waiting function call that came in a request of its own.

    `size`: bytes that it took of the budget. `until_ms`: its deadline, or a later one of its retries, on the host's
    clock.
    """

    __slots__ = (
        *("_out", "_size", "_to", "epoch", "is_answered", "key", "prepared", "retries", "request", "request_id"),
        "until_ms",
    )
    retries: Sequence[WaitingCall]

    def __init__(
        self, request: Operation, epoch: int, prepared: PreparedCall, until_ms: int, out: Outbox, to: Answer, size: int
    ) -> None:
        self.request = request
        self.key = request.key
        self.request_id = request.request_id
        self.epoch = epoch
        self.prepared = prepared
        self.until_ms = until_ms
        self.is_answered = False
        self.retries = ()
        self._out = out
        self._to = to
        self._size = size

    def value(self) -> bytes:
        """The serialised `Invocation`, which is the same for each retry."""
        return self.request.value

    def as_request(self) -> Operation:
        """The request that the reply belongs to."""
        return self.request

    @property
    def is_over(self) -> bool:
        """Whether the reply has left, whatever the deadline. Then retries cannot get it from this call."""
        return self.is_answered

    def answers(self, retry: WaitingCall) -> bool:
        """Give a retry the reply of this call. False: the retry has to run itself."""
        self.retries = (*self.retries, retry)
        self.until_ms = max(self.until_ms, retry.until_ms)
        return True

    def answer(self, reply: Reply) -> None:
        if self.is_answered:
            return
        self.is_answered = True
        self._give(reply)
        for retry in self.retries:
            same = Reply()
            same.CopyFrom(reply)
            same.call = retry.as_request().call
            retry.answer(same)

    def done(self, result: bytes, revision: int, now_ms: int) -> None:
        """Reply with the function's result, a serialised `Value`."""
        if self.is_answered:
            return
        self.is_answered = True
        self._give_result(result, revision, now_ms)
        for retry in self.retries:
            retry.done(result, revision, now_ms)

    def _give(self, reply: Reply) -> None:
        self._out.put(self._to, reply, self._size)

    def _give_result(self, result: bytes, revision: int, now_ms: int) -> None:
        request = self.request
        reply = replies.done(request, result, revision=revision)
        if self.request_id:
            reply.time_ms = now_ms
        self._give(reply)


class BatchReply:
    """The results of all calls of one request. Its reply has a serialised `CallManyResponse`.

    `revision`: covers what the calls that are answered have written and read.
    """

    def __init__(self, request: Operation, count: int, shard_count: int, out: Outbox, to: Answer, size: int) -> None:
        self.request = request
        self.revision = 0
        self._shard_count = shard_count
        self._out = out
        self._to = to
        self._size = size
        self._results = CallManyResults(count)
        self._elsewhere: list[Reply] = []
        self._is_unfinished = False
        self._count = count
        self._heads: dict[int, bytes] = {}  # first bytes of a response, by its `time_ms`

    @property
    def is_complete(self) -> bool:
        return not self._results.left

    def response(self, place: int) -> CallResponse:
        """The response to one call that is answered. Other calls of the request may still be open."""
        return CallResponse.FromString(self._results.at(place))

    def done(self, place: int, result: bytes, revision: int, time_ms: int) -> None:
        self.revision = max(self.revision, revision)
        head = self._heads.get(time_ms)
        if head is None:
            status = Status(code=Status.OK, shard_id=self.request.shard_id)
            response = CallResponse(status=status, shard_count=self._shard_count, time_ms=time_ms)
            head = self._heads[time_ms] = response.SerializeToString()
        self._put(place, b"".join((head, field_head(2, len(result)), result)))

    def answer(self, place: int, reply: Reply) -> None:
        self.revision = max(self.revision, reply.revision)
        if reply.code in ELSEWHERE:
            self._elsewhere.append(reply)
        self._is_unfinished = self._is_unfinished or reply.code in ELSEWHERE or reply.code == Status.TIMEOUT
        status = Status(
            code=reply.code,
            message=reply.message,
            shard_id=reply.shard_id,
            retry_after_ms=reply.retry_after_ms,
            duplicate_index=reply.duplicate_index,
            info=reply.info if reply.HasField("info") else None,
        )
        response = CallResponse(
            status=status,
            shard_count=self._shard_count,
            time_ms=reply.time_ms,
            untimely=reply.untimely,
            decided=reply.decided,
        )
        if reply.code == Status.OK:
            response.result.CopyFrom(Value.FromString(reply.value))
        self._put(place, response.SerializeToString())

    def _put(self, place: int, response: bytes) -> None:
        self._results.put(place, response)
        if self._results.left:
            return
        if len(self._elsewhere) == self._count:  # nothing was done, so the whole request is refused
            reply = self._elsewhere[-1]
        else:
            results = self._results.message()
            unfinished = self._is_unfinished
            reply = replies.done(self.request, results, revision=self.revision, unfinished=unfinished)
        self._out.put(self._to, reply, self._size)


class BatchedCall(WaitingCall):
    """A function call that came in a batch, and is answered with it."""

    __slots__ = ("_answers", "_call_request", "_place")

    def __init__(
        self,
        call_request: CallRequest,
        key: bytes,
        request_id: str,
        place: int,
        epoch: int,
        prepared: PreparedCall,
        until_ms: int,
        answers: BatchReply,
    ) -> None:
        self.key = key
        self.request_id = request_id
        self.epoch = epoch
        self.prepared = prepared
        self.until_ms = until_ms
        self.is_answered = False
        self.retries = ()
        self._call_request = call_request
        self._place = place
        self._answers = answers

    @property
    def is_over(self) -> bool:
        return self.is_answered and self._answers.is_complete

    def answers(self, retry: WaitingCall) -> bool:
        if not self.is_answered:
            return super().answers(retry)
        response = self._answers.response(self._place)
        if response.status.code not in (Status.OK, Status.PAYLOAD_TOO_LARGE) and not response.decided:
            return False
        reply = Reply(
            call=retry.as_request().call,
            code=response.status.code,
            message=response.status.message,
            shard_id=response.status.shard_id,
            value=response.result.SerializeToString(),
            revision=self._answers.revision,
            time_ms=response.time_ms,
            decided=response.decided,
        )
        retry.answer(reply)
        return True

    def value(self) -> bytes:
        return self._call_request.call.SerializeToString(deterministic=True)

    def as_request(self) -> Operation:
        request = self._answers.request
        return Operation(
            kind=CALL, call=request.call, shard_id=request.shard_id, key=self.key, request_id=self.request_id
        )

    def _give(self, reply: Reply) -> None:
        self._answers.answer(self._place, reply)

    def _give_result(self, result: bytes, revision: int, now_ms: int) -> None:
        self._answers.done(self._place, result, revision, now_ms if self.request_id else 0)


def separate_retries(
    calls: Sequence[WaitingCall], others: Sequence[WaitingCall] = ()
) -> tuple[list[WaitingCall], list[WaitingCall]]:
    """The calls that may run in one round, and those that have to wait because they retry one of them or of `others`.
    In a later round, retries get the first answer, or run if the first call was not done."""
    seen = {(call.key, call.request_id) for call in others}
    runnable: list[WaitingCall] = []
    retries: list[WaitingCall] = []
    for call in calls:
        if call.request_id:
            known = (call.key, call.request_id)
            if known in seen:
                retries.append(call)
                continue
            seen.add(known)
        runnable.append(call)
    return runnable, retries
