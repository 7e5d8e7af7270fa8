"""Sends requests to one gateway at a time, and fails over when it is silent, cut off or stopping.

`call` builds the message, and `exchange` chooses the gateway and decides whether to retry. `channels` sends each
attempt.

If no gateway helps, a call fails over less often. Once it has changed gateways more often than the client has
addresses, each change waits `FAILOVER_BACKOFF_S` longer than the last. It still leaves a gateway at once that is cut
off from most nodes.
"""

from __future__ import annotations

import math
import time
from collections.abc import Awaitable, Hashable, Sequence
from functools import partial
from itertools import pairwise
from typing import Any

from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_cluster.health.health_call import ASK, SERVING
from flotta_proto.flotta import kv_pb2, kv_tables_pb2
from flotta_proto.kvdb import gateway_pb2 as pb
from flotta_runtime.tls.process_tls import Tls
from google.protobuf.message import Message

from flotta._async.channels import CLOSED, AsyncChannels, AsyncStream
from flotta._async.scheduling.client_state import ClientState
from flotta._core.arguments import Token, auth_metadata
from flotta._core.messages import Request, Response, response_of
from flotta._core.paging.pages import ScanReply
from flotta._core.requests.attempts import Attempts
from flotta._core.requests.flow_window import begun_flow, flow_key
from flotta._core.requests.get_batches import serialised_gets, table_head
from flotta._core.requests.retries import READ, RetryPolicy, check_request_age, may_be_cut_off
from flotta._core.requests.rpc_failures import (
    ADVICE,
    LOST,
    UNANSWERED,
    is_overload,
    is_refusal,
    raise_transport,
    unreachable_error,
)
from flotta._core.token_file import TokenFile
from flotta._core.tracing import add_trace, trace_headers
from flotta.errors import (
    FlottaError,
    InternalError,
    OutcomeUnknownError,
    UnansweredReadError,
    UnavailableError,
    UpgradeRequiredError,
)
from flotta.transport.calls import SHORT, Kind, Metadata, Rpc
from flotta.transport.methods import HEALTH, Method, service
from flotta.transport.pipeline import CALL_BYTES_MAX
from flotta.transport.status import Code, RpcError

REACH_S = 1.5  # then the next gateway is tried, while connecting continues in the background
FAILOVER_REACH_S = 0.25  # the same soon after a failover: calls have lost time, and the next gateway may be dead too
FAILOVER_LASTS_S = 5.0
FAILOVER_BACKOFF_S = 4.0
_DEFAULT_TABLE = service(pb, "KvGateway") | service(kv_pb2, "Kv")
_NAMED_TABLE = service(kv_tables_pb2, "Kv", "tables")
_DEFAULT_SCAN = _DEFAULT_TABLE["Scan"]._replace(parse=ScanReply)
_NAMED_SCAN = _NAMED_TABLE["Scan"]._replace(parse=ScanReply)
_DEFAULT_ITEMS = kv_pb2.BatchRequest.ITEMS_FIELD_NUMBER
_NAMED_ITEMS = kv_tables_pb2.BatchRequest.ITEMS_FIELD_NUMBER
_FORMS: dict[type[Request], tuple[Method, Method, str]] = {
    pb.GetRequest: (_DEFAULT_TABLE["Get"], _NAMED_TABLE["Get"], "get"),
    pb.PutRequest: (_DEFAULT_TABLE["Put"], _NAMED_TABLE["Put"], "put"),
    pb.DeleteRequest: (_DEFAULT_TABLE["Delete"], _NAMED_TABLE["Delete"], "delete"),
}
"""The methods of a request for the default table and for a named one, and its field in an item of a batch."""


class AsyncGateways(ClientState):
    """The gateways of a client, and the connections to them."""

    def __init__(self, addresses: Sequence[str], tls: Tls | None, token: Token = "") -> None:
        super().__init__(has_one_credential=not callable(token) or isinstance(token, TokenFile))
        self._addresses = tuple(addresses)
        self._has_several = len(addresses) > 1
        self._token = token
        self._authorization = None if callable(token) else auth_metadata(token)
        self._channels = AsyncChannels(tls)
        self.backoff = self._channels.backoff
        self.close = self._channels.close
        self.close_sockets = self._channels.close_sockets
        self._address = addresses[0]
        self._successors = dict(pairwise([*dict.fromkeys(addresses), addresses[0]]))
        self._failover_s = -math.inf

    @property
    def address(self) -> str:
        """The gateway that gets the next request."""
        return self._address

    @property
    def are_closed(self) -> bool:
        return self._channels.are_closed

    async def ping(self, attempts: Attempts) -> None:
        """Return once a gateway says that it serves."""
        while await self.exchange(HEALTH, ASK, attempts) != SERVING:
            if not await self.backoff(attempts):
                raise UnavailableError(f"the gateway at {self._address} reports that it is not serving")

    def call(self, table: str, request: Request, attempts: Attempts) -> Awaitable[Any]:
        """The response to a request about one key."""
        default_method, named_method, _ = _FORMS[type(request)]
        retry = READ if type(request) is pb.GetRequest else RetryPolicy((request,))
        if table == DEFAULT_TABLE:
            return self.exchange(default_method, request, attempts, retry=retry)
        data = request.SerializeToString()
        return self.exchange(named_method, table_head(table, len(data)) + data, attempts, retry=retry, table=table)

    async def call_many(self, table: str, requests: Sequence[Request], attempts: Attempts) -> list[Response]:
        """The response to each request of a batch, in order."""
        batch = kv_pb2.BatchRequest() if table == DEFAULT_TABLE else kv_tables_pb2.BatchRequest(table=table)
        methods = _DEFAULT_TABLE if table == DEFAULT_TABLE else _NAMED_TABLE
        add = batch.items.add
        for request in requests:
            getattr(add(), _FORMS[type(request)][2]).CopyFrom(request)
        writes = [request for request in requests if type(request) is not pb.GetRequest]
        reply = await self.exchange(methods["Batch"], batch, attempts, retry=RetryPolicy(writes), table=table)
        return [response_of(result) for result in _results_of(reply, len(requests))]

    async def get_many(
        self, table: str, template: pb.GetRequest, keys: Sequence[bytes], attempts: Attempts
    ) -> list[pb.GetResponse]:
        """Like `call_many`, for `template` with each of the keys."""
        if table == DEFAULT_TABLE:
            method = _DEFAULT_TABLE["Batch"]
            batch = serialised_gets(_DEFAULT_ITEMS, template, keys)
        else:
            method = _NAMED_TABLE["Batch"]
            batch = kv_tables_pb2.BatchRequest(table=table).SerializeToString()
            batch += serialised_gets(_NAMED_ITEMS, template, keys)
        reply = await self.exchange(method, batch, attempts, table=table)
        return [result.get for result in _results_of(reply, len(keys))]

    def scan(self, table: str, request: kv_pb2.ScanRequest, attempts: Attempts) -> Awaitable[Any]:
        """One page of a scan."""
        if table == DEFAULT_TABLE:
            return self.exchange(_DEFAULT_SCAN, request, attempts)
        data = request.SerializeToString()
        return self.exchange(_NAMED_SCAN, table_head(table, len(data)) + data, attempts, table=table)

    async def exchange(
        self,
        method: Method,
        message: Message | bytes,
        attempts: Attempts,
        *,
        retry: RetryPolicy = READ,
        table: str = DEFAULT_TABLE,
        metadata: Metadata = (),
        waits: bool = False,
        keeps_place: bool = False,
    ) -> Any:
        """The answer to a message, from the first gateway that gives one. `waits`: that may take minutes.
        `keeps_place`: it counts for admission even while its gateway has parked it."""
        if not waits and (attempts.flow is not None or self.is_busy()):
            await self.admission.admit(flow_key(table, method.path), attempts)
        has_begun = attempts.has_begun
        flow: Hashable = attempts.flow or (None if table == DEFAULT_TABLE else table)
        if has_begun:
            flow = begun_flow(flow, method.path)
        attempts.has_begun = True
        if trace := trace_headers():
            metadata += trace
            if hasattr(message, "ctx"):
                add_trace(message)
        data = message if isinstance(message, bytes) else message.SerializeToString()
        del message  # it may have its own copy of a large value, which would stay for the whole call
        kind = SHORT if len(data) <= CALL_BYTES_MAX else Kind.ALONE
        if waits:
            kind = Kind.WAITING
        is_safe = retry is READ or retry.is_safe()
        check_age = partial(check_request_age, retry.writes, attempts) if retry.writes else None
        failovers = 0
        reply = None
        place = None
        if attempts.flow is not None and not waits:
            place = self.admission.take_place(attempts.flow, has_begun=has_begun)
        self.open_requests += 1
        try:
            while True:
                if self._has_several and self._channels.must_leave(self._address):
                    self.switch_from(self._address)
                address = self._address
                body = data + retry.fields_in_doubt if attempts.in_doubt else data
                authorization = auth_metadata(self._token) if self._authorization is None else self._authorization
                call = Rpc(kind, method.path, body, attempts.deadline_s, authorization, metadata, flow)
                call.may_fail_over = is_safe
                call.on_late_reply = attempts.on_late_reply
                if place is not None and not keeps_place:
                    call.on_parked = partial(self.admission.vacate, place)
                if failovers > len(self._addresses):  # all gateways may be cut off, or by now only this one
                    call.failover_delay_s = FAILOVER_BACKOFF_S * (failovers - len(self._addresses))
                try:
                    answered = await self._channels.call(address, call, self._reach_s, check_age)
                    reply = method.parse(answered.reply or b"")
                    if isinstance(status := getattr(reply, "status", None), pb.Status) and status.cut_off:
                        # Behind a load balancer, a new connection may reach another gateway.
                        self._channels.retire(kind)
                        self.switch_from(address, is_failover=True)
                        if await self.backoff(attempts):
                            continue
                    elif self._has_several and may_be_cut_off(reply):
                        self.switch_from(address)
                    return reply
                except RpcError as error:
                    failovers += error.is_failover
                    await self._prepare_retry(error, address, method, attempts, retry)
        finally:
            self.open_requests -= 1
            if place is not None:
                self.admission.leave(place, reply)

    async def _prepare_retry(
        self, error: RpcError, address: str, method: Method, attempts: Attempts, retry: RetryPolicy
    ) -> None:
        """Back off after a failed attempt, or raise the caller's error if the message is not sent again."""
        if error.code is Code.UNAUTHENTICATED and self._has_new_token() and await self.backoff(attempts):
            return  # nothing was done, and the gateway may know the token soon
        self._check_release(address, error, attempts)
        is_lost = error.code in LOST
        is_read = not (retry.writes or retry.changes or attempts.in_doubt)
        if is_lost and self._channels.are_closed:
            if is_read and error.was_sent:
                raise UnansweredReadError(CLOSED) from error
            raise self._unreachable_error(address, error, error.was_sent or attempts.in_doubt) from error
        if error.code in UNANSWERED and not error.others_answered:
            self.switch_from(address, is_failover=error.is_failover)
        if is_lost and not error.was_sent:
            if await self.backoff(attempts):
                return
            raise self._unreachable_error(address, error, attempts.in_doubt) from None
        if not error.was_sent and not attempts.in_doubt:
            problem = f"the gateway at {address} did not accept the request in time"
            raise UnavailableError(f"{problem}; {ADVICE}") from error
        if not (retry.is_safe() and is_lost):
            outlasts_overload = retry.outlasts_overload or attempts.in_doubt  # only an answer ends the doubt
            if outlasts_overload and is_overload(error) and await self.backoff(attempts):
                return
            raise_transport(
                error,
                address,
                later=method.feature,
                in_doubt=attempts.in_doubt,
                changes=retry.changes,
                is_read=is_read,
            )
        if retry.changes or (retry.writes and not is_refusal(error)):
            attempts.in_doubt = True
        if not await self.backoff(attempts):
            raise_transport(error, address, later=method.feature, in_doubt=attempts.in_doubt, is_read=is_read)

    def _check_release(self, address: str, error: RpcError, attempts: Attempts) -> None:
        """Fail at once if the only gateway is too old. Another address may have a newer one."""
        if error.is_too_old and not self._has_several:
            raise self._unreachable_error(address, error, attempts.in_doubt) from None

    def _has_new_token(self) -> bool:
        return isinstance(self._token, TokenFile) and self._token.is_new()

    async def open_stream(self, method: Method, message: Message, attempts: Attempts) -> tuple[str, AsyncStream]:
        """The answers to a message that has many, from the first gateway that is reached, and its address."""
        while True:
            address = self._address
            call = Rpc(Kind.STREAM, method.path, message.SerializeToString(), math.inf, auth_metadata(self._token))
            call.may_fail_over = True
            try:
                return address, await self._channels.stream(address, call, self._reach_s(attempts.left_s()))
            except RpcError as error:
                self._check_release(address, error, attempts)
                self.switch_from(address)
                if not await self.backoff(attempts):
                    raise self._unreachable_error(address, error, False) from None

    def switch_from(self, address: str, *, is_failover: bool = False) -> None:
        """Use the next gateway, unless another call has turned from this one already."""
        if self._address == address:
            self._address = self._successors[address]
        if self._address != address:
            self._channels.suspect(address)
        if is_failover:
            self._failover_s = time.monotonic()

    def _reach_s(self, left_s: float) -> float:
        """The time for connecting to one gateway, so that the last one is tried too."""
        if not self._has_several:
            return left_s
        is_urgent = time.monotonic() - self._failover_s < FAILOVER_LASTS_S
        return min(left_s / len(self._addresses), FAILOVER_REACH_S if is_urgent else REACH_S)

    def share_s(self, attempts: Attempts) -> float:
        """The part of the time that each gateway gets."""
        return attempts.left_s() / len(self._addresses)

    def _unreachable_error(self, address: str, error: RpcError, in_doubt: bool) -> FlottaError:
        if self._channels.are_closed:
            return (OutcomeUnknownError if in_doubt else UnavailableError)(CLOSED)
        if error.is_too_old and not in_doubt:
            return UpgradeRequiredError(f"the gateway at {address} cannot be used: {error.details}")
        return unreachable_error(address, error.details, error.certificate, in_doubt, self._channels.tls)


def _results_of(reply: kv_pb2.BatchResponse, requests: int) -> list[kv_pb2.BatchResult]:
    results = reply.results[:]
    if len(results) != requests:
        raise InternalError(f"the gateway returned {len(results)} results for {requests} requests")
    return results
