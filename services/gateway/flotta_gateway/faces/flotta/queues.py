"""`flotta.queues.v1.Queues`. A take waits at the leader of its queue's shard."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Any, Final

from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import RateLimited, ServiceError, Unauthenticated, Unavailable
from flotta_cluster.hashing import table_of
from flotta_cluster.queue_rows import DEFAULT_QUEUE_TABLE, QueueKeys
from flotta_cluster.requests.node_requests import add_trace
from flotta_cluster.requests.queue_checks import check_take
from flotta_cluster.requests.request_checks import RequestLimits
from flotta_cluster.retry import failure_of_error
from flotta_proto.flotta import queues_pb2
from flotta_proto.flotta.queues_pb2 import TakeRequest, TakeResponse
from flotta_proto.flotta.storage_pb2 import TAKE, Operation, Reply
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_runtime.checks.requests import check_context
from flotta_runtime.rpc.turn_service import Replier, TurnCall
from flotta_runtime.security.credentials import ALL_ALLOWED

from flotta_gateway.dispatch.call import Respond
from flotta_gateway.dispatch.node_call import RequestCalls
from flotta_gateway.dispatch.reply_memory import ReplyMemory
from flotta_gateway.face_context import FaceContext
from flotta_gateway.faces.flotta.named_tables import checked
from flotta_gateway.faces.flotta.txns import RequestCall
from flotta_gateway.native_handlers import TableHandlers, methods_of

REQUESTS_PER_TAKE: Final = 4  # takes may use only this fraction of the open requests, because they wait for long
CANCEL_MS: Final = 2_000
RETRY_AFTER_MS: Final = 1_000
WITHHELD_QUEUES_MAX: Final = 1_000


class JobMemory:
    """Budgets the reply memory of takes.

    Admits replies with jobs. After one did not fit, the takes of its queue are refused until it would.

    Otherwise each retry would make the node send the jobs again, and each new take would win jobs that it cannot get.
    """

    def __init__(self, memory: ReplyMemory) -> None:
        self._memory = memory
        self._withheld: dict[tuple[str, str], int] = {}  # the size of that reply, by table and queue

    def admit_take(self, table: str, queue: str) -> None:
        """Raises RateLimited."""
        if (table, queue) in self._withheld:
            self._memory.require(self._withheld[table, queue])
            del self._withheld[table, queue]

    def admit_reply(self, table: str, queue: str, size: int) -> None:
        """Raises RateLimited."""
        try:
            self._memory.require(size)
        except RateLimited:
            if len(self._withheld) >= WITHHELD_QUEUES_MAX:
                self._withheld.clear()
            self._withheld[table, queue] = size
            raise
        self._memory.sent(size)


class TakeCall(RequestCall):
    """A request to take jobs, which waits at the leader of its queue's shard."""

    response = TakeResponse
    fails_fast = True

    def __init__(
        self, gateway: FaceContext, memory: JobMemory, request: TakeRequest, deadline_ms: float, done: Respond
    ) -> None:
        key = QueueKeys(request.queue).lease(request.consumer)
        super().__init__(TAKE, key, deadline_ms, self._response, done)
        self._gateway = gateway
        self._memory = memory
        self._request: TakeRequest = request
        self.table = checked(request.table or DEFAULT_QUEUE_TABLE)
        self.extra_ms = request.wait_ms

    def to_node_request(self, limits: RequestLimits) -> Operation:
        request = self._request
        check_take(request)
        check_context(request.ctx)
        if request.jobs_max:
            self._memory.admit_take(self.table, request.queue)
        request.DiscardUnknownFields()
        value = request.SerializeToString()
        node_request = Operation(kind=TAKE, key=self.key, value=value, request_id=request.ctx.request_id)
        add_trace(node_request, request.ctx)
        return node_request

    def end_wait(self) -> None:
        """Make the node answer now, by superseding this take with one for no jobs."""
        gateway = self._gateway
        request = self._request
        nothing = TakeRequest(table=request.table, queue=request.queue, consumer=request.consumer)
        call = TakeCall(gateway, self._memory, nothing, gateway.clock.monotonic_ms() + CANCEL_MS, lambda _: None)
        # A take that was sent had the permission, but may have lost it since.
        call.presented = self.presented if self.attempt is None else ALL_ALLOWED
        call.is_counted = False
        gateway.dispatcher.submit([call], self.table)

    def _response(self, _key: bytes, reply: Reply, shard_count: int) -> bytes:
        """Jobs that are withheld here stay held. The client gets them by a retry, or releases them."""
        if size := len(reply.value):
            try:
                self._gateway.permissions.check(self, table_of(reply.shard_id))
                self._memory.admit_reply(self.table, self._request.queue, size)
            except Unauthenticated as error:  # the client may have a newer token by now
                return self.refusal(
                    failure_of_error(Unavailable(f"while the take waited: {error.message}", error.info))
                )
            except ServiceError as error:
                return self.refusal(failure_of_error(error))
        status = Status(code=Status.OK, shard_id=reply.shard_id)
        head = TakeResponse(status=status, shard_count=shard_count, time_ms=reply.time_ms)
        return head.SerializeToString() + reply.value


class QueueHandlers(TableHandlers):
    """The handlers of `flotta.queues.v1.Queues`: requests to take jobs."""

    methods = methods_of(queues_pb2.DESCRIPTOR, "Queues", "Take")

    def __init__(self, gateway: FaceContext) -> None:
        super().__init__(gateway)
        self._waiting: dict[Respond, TakeCall] = {}
        self._memory = JobMemory(gateway.watches.memory)
        self._is_stopping = False
        gateway.permissions.credentials.on_change.append(self._end_forbidden)

    def calls(self, method: int, request: Any, size: int, deadline_ms: float, done: Respond) -> RequestCalls:
        call = TakeCall(self._gateway, self._memory, request, deadline_ms, partial(self._answered, done))
        if self._is_stopping:
            raise Unavailable("the gateway is stopping", ErrorInfo(ErrorReason.STOPPING))
        if request.wait_ms and request.jobs_max:
            if len(self._waiting) * REQUESTS_PER_TAKE >= self._gateway.settings.requests_max:
                text = f"{len(self._waiting)} takes wait at this gateway, a quarter of its requests_max"
                raise RateLimited(text, retry_after_ms=RETRY_AFTER_MS)
            self._waiting[done] = call
            call.abandoned = partial(self._abandoned, done)
        return (call,), (call,)

    def take(self, calls: Sequence[TurnCall], replier: Replier) -> None:
        super().take(calls, replier)
        for number, *_ in calls:
            if any(call.extra_ms for call in self._open.get(number, ())):
                replier.park(number)

    def stop(self) -> None:
        self._is_stopping = True
        for call in list(self._waiting.values()):
            call.end_wait()

    def _end_forbidden(self) -> None:
        """A job that such a take won would lose an attempt without having run."""
        for call in list(self._waiting.values()):
            try:
                if call.route is not None:
                    self._gateway.permissions.check(call, table_of(call.route.shard_id))
            except ServiceError:
                call.end_wait()

    def _answered(self, done: Respond, response: bytes) -> None:
        self._waiting.pop(done, None)
        done(response)

    def _abandoned(self, done: Respond) -> None:
        """A job that the take won now would be held until its consumer's lease ends."""
        if (call := self._waiting.pop(done, None)) is not None:
            call.end_wait()
