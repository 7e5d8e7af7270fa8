"""Key requests, retried until their outcome is known, as far as the deadline and the rules for retries allow."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any, cast

from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_proto.kvdb import gateway_pb2 as pb

from flotta._async.connections import AsyncConnections
from flotta._async.gateways import AsyncGateways
from flotta._core import arguments
from flotta._core.expiry import Expiry, expiry_of
from flotta._core.messages import (
    Request,
    Response,
    answer_to,
    entry_of,
    get_request,
    request_of,
    requests_of,
    version_of,
)
from flotta._core.request_ids import WriteIds
from flotta._core.requests.attempts import Attempts
from flotta._core.requests.flow_window import FlowKey, upload_flow
from flotta._core.requests.get_batches import gets_of
from flotta._core.requests.retries import raise_in_doubt, renewed_id
from flotta._core.session_revisions import SessionRevisions
from flotta._core.values import UNREAD, Values
from flotta.errors import FlottaError, OutcomeUnknownError, PayloadTooLargeError, RateLimitedError
from flotta.models import AnyRequest, Consistency, Delete, Duration, Entry, Get, Instant, Put

_RATE_LIMITED = pb.Status.RATE_LIMITED
BATCH_ITEMS = 1_000  # what a gateway takes by default


class AsyncCalls:
    """The requests of a client or a session to one table. `ids` is None if the client gives writes no request ids,
    `session` if there is no session, `values` if the values are bytes."""

    _has_begun = False
    _flow: FlowKey | None = None
    _plain: AsyncCalls | None = None

    def __init__(
        self,
        connections: AsyncConnections,
        timeout_ms: Duration,
        ids: WriteIds | None,
        session: SessionRevisions | None = None,
        table: str = DEFAULT_TABLE,
        values: Values | None = None,
    ) -> None:
        self.connections = connections
        self.table = table
        self.timeout_ms = arguments.timeout_ms(timeout_ms)
        self.ids = ids
        self.values = values
        self.session = session

    @property
    def cluster(self) -> AsyncGateways:
        """The connections of this event loop or process."""
        return self.connections.here()

    def in_session(self) -> AsyncCalls:
        """Requests to the same table in a new session."""
        return AsyncCalls(self.connections, self.timeout_ms, self.ids, SessionRevisions(), self.table, self.values)

    def of_table(self, name: str, values: Values | None = None) -> AsyncCalls:
        """Requests to another table, outside of the session."""
        return AsyncCalls(self.connections, self.timeout_ms, self.ids, table=name, values=values)

    def plain(self) -> AsyncCalls:
        """Requests to the same table with values as bytes, outside of the session."""
        if self._plain is None:
            self._plain = self.of_table(self.table)
        return self._plain

    def continued(self, flow: FlowKey | None = None) -> AsyncCalls:
        """A copy whose requests belong to a call that has begun (`Attempts.has_begun`), in this flow."""
        calls = AsyncCalls(self.connections, self.timeout_ms, self.ids, self.session, self.table, self.values)
        calls._has_begun = True
        calls._flow = flow
        return calls

    async def admit_upload(self, value_bytes: int, timeout_ms: Duration | None) -> tuple[AsyncCalls, float]:
        """Wait until a large value may be copied into its request. Returns the calls for that, and the time left."""
        attempts = self.attempts(timeout_ms)
        await self.cluster.admission.admit(upload_flow(self.table, value_bytes), attempts)
        return self.continued(attempts.flow), attempts.left_s() * 1000

    def encode(self, key: object, value: object) -> bytes:
        return arguments.value(value) if self.values is None else self.values.encode(key, value)

    def expiry(
        self, ttl_ms: Duration | None, expire_at: Instant | None, keep_expiry: bool = False, persist: bool = False
    ) -> Expiry:
        return expiry_of(ttl_ms, expire_at, keep_expiry, persist, self.connections.omitted_expiry)

    def decoder(self, is_without_values: bool) -> Values | None:
        return UNREAD if is_without_values and self.values is not None else self.values

    def attempts(self, timeout_ms: Duration | None) -> Attempts:
        """The attempts of a call that begins now. None: the timeout of the client."""
        attempts = Attempts(self.timeout_ms if timeout_ms is None else arguments.timeout_ms(timeout_ms))
        if self._has_begun:
            attempts.has_begun = True
            attempts.flow = self._flow
        return attempts

    async def get(self, request: pb.GetRequest, timeout_ms: Duration | None) -> Entry[Any] | None:
        """The entry that a read found."""
        values = UNREAD if self.values is not None and request.head_only else self.values
        return entry_of(await self.send(request, "", timeout_ms), values)

    async def delete(self, delete: Delete, timeout_ms: Duration | None) -> int | None:
        """The version of the deletion; None if there was no key."""
        if delete.request_id:
            (delete,) = self.connections.scope_operations((delete,))
        response = await self.send(request_of(delete, self.ids), delete.request_id, timeout_ms)
        return version_of(cast("pb.DeleteResponse", answer_to(delete, response)))

    async def batch(
        self, operations: Iterable[AnyRequest], timeout_ms: Duration | None
    ) -> list[Entry[Any] | int | FlottaError | None]:
        """A result or an error for each request. `send_all` says when this raises."""
        given: Sequence[Get | Put | Delete] = arguments.several(operations)
        cluster = self.cluster
        if self.values is not None:
            given = tuple(
                replace(request, value=self.encode(request.key, request.value)) if isinstance(request, Put) else request
                for request in given
            )
        given = self.connections.scope_operations(given)
        requests = requests_of(given, self.ids)
        if self.session is not None:
            self.session.prepare(requests)
        attempts = self.attempts(timeout_ms)

        async def send(positions: Sequence[int]) -> list[Response]:
            part = [requests[position] for position in positions]
            try:
                return await cluster.call_many(self.table, part, attempts)
            except FlottaError:
                self._forget(part)
                raise

        def settle(position: int, response: Response) -> tuple[Entry[Any] | int | FlottaError | None, bool]:
            operation = given[position]
            own_id = "" if isinstance(operation, Get) else operation.request_id
            answer = answer_to(operation, response)
            result: Entry[Any] | int | FlottaError | None
            try:
                if isinstance(answer, pb.GetResponse):
                    result = entry_of(answer, self.decoder(cast("Get", operation).head_only))
                else:
                    if attempts.in_doubt:
                        raise_in_doubt(answer)
                    result = version_of(answer)
            except FlottaError as error:
                result = error
            return result, self._must_resend(own_id, requests[position], response, attempts)

        results = await self.send_all(len(requests), send, settle, attempts)
        if attempts.in_doubt:
            self._forget(requests)
        return results

    async def get_many(
        self,
        keys: Sequence[bytes],
        timeout_ms: Callable[[], Duration | None],
        consistency: Consistency = Consistency.STRONG,
        *,
        max_staleness_ms: Duration | None = None,
        head_only: bool = False,
    ) -> list[Entry[Any] | None]:
        """The entries of any number of keys, in several batches. The first error is raised."""
        entries: list[Entry[Any] | None] = []
        size = BATCH_ITEMS
        while len(entries) < len(keys):
            batch = keys[len(entries) : len(entries) + size]
            template = get_request(b"", consistency, max_staleness_ms, head_only)
            attempts = self.attempts(timeout_ms())
            if entries:
                attempts.has_begun = True
            answered = await self._get_batch(batch, template, attempts)
            entries += answered
            size = min(BATCH_ITEMS, 2 * size) if len(answered) == len(batch) else max(1, len(answered))
        return entries

    async def _get_batch(
        self, keys: Sequence[bytes], template: pb.GetRequest, attempts: Attempts
    ) -> list[Entry[Any] | None]:
        """The entries of the first keys, as many as fit into one response.

        A repeated key is requested once, because the requests of one key run one after the other. It is decoded each
        time, because programs change the values that they get.
        """
        cluster = self.cluster
        values = self.decoder(template.head_only)
        distinct = list(dict.fromkeys(keys))
        received = None
        if self.session is None:  # a session needs a message for each key
            received = await cluster.get_many(self.table, template, distinct, attempts)
            with suppress(RateLimitedError):  # those gets are retried below
                return _entries_of(keys, dict(zip(distinct, received, strict=True)), values)
        outcomes = await self._finish_gets(gets_of(template, distinct), attempts, received)
        return _entries_of(keys, dict(zip(distinct, outcomes, strict=True)), values)

    async def _finish_gets(
        self, requests: Sequence[pb.GetRequest], attempts: Attempts, received: Sequence[Response] | None
    ) -> list[pb.GetResponse | FlottaError]:
        """The final response to each request, or the error of its retry. `received` is as in `send_all`."""
        cluster = self.cluster
        if self.session is not None:
            self.session.prepare(requests)

        async def send(positions: Sequence[int]) -> list[Response]:
            return await cluster.call_many(self.table, [requests[position] for position in positions], attempts)

        def settle(position: int, response: Response) -> tuple[Response, bool]:
            return response, self._must_resend("", requests[position], response, attempts)

        return await self.send_all(len(requests), send, settle, attempts, received)

    async def send_all(
        self,
        count: int,
        send: Callable[[Sequence[int]], Awaitable[Any]],
        settle: Callable[[int, Any], tuple[Any, bool]],
        attempts: Attempts,
        received: Sequence[Any] | None = None,
    ) -> list[Any]:
        """A result or an error for each of `count` requests that are sent together.

        `send` takes the positions of requests, and returns their responses. `settle` returns the result of one request,
        and whether it is to be sent again. Requests are also sent again while the cluster is overloaded. An error of
        `send` is raised while all requests are unfinished. Later it becomes the result of the unfinished ones, unless
        an earlier response has left their outcome open. `received`: the responses, if the caller has made the first
        attempt itself.
        """
        results: list[Any] = [None] * count
        waiting = list(range(count))
        while waiting:
            try:
                responses = received or await send(waiting)
            except FlottaError as error:
                if len(waiting) == count:
                    raise
                for position in waiting:
                    if not isinstance(results[position], OutcomeUnknownError):
                        results[position] = error
                break
            again: list[int] = []
            for position, response in zip(waiting, responses, strict=True):
                results[position], must_resend = settle(position, response)
                if response.status.code == _RATE_LIMITED:
                    attempts.pause_at_least(response.status.retry_after_ms)
                    again.append(position)
                elif must_resend:
                    again.append(position)
            if not again or not await self.cluster.backoff(attempts):
                break
            waiting = again
            received = None
        return results

    async def retry_on_overload(self, send: Callable[[], Awaitable[Any]], attempts: Attempts) -> Any:
        """The response to `send`, which is called again while the cluster is overloaded and time is left."""
        cluster = self.cluster
        while True:
            response = await send()
            if response.status.code != _RATE_LIMITED:
                return response
            attempts.pause_at_least(response.status.retry_after_ms)
            if not await cluster.backoff(attempts):
                return response

    async def send(self, request: Request, own_id: str, timeout_ms: Duration | None) -> Any:
        """The response to one request. `own_id`: the request id that the caller gave, which is never replaced."""
        if self.session is not None:
            self.session.prepare((request,))
        attempts = self.attempts(timeout_ms)
        cluster = self.connections.here()
        while True:
            try:
                response = await cluster.call(self.table, request, attempts)
            except FlottaError:
                self._forget((request,))
                raise
            if response.status.code == _RATE_LIMITED:
                attempts.pause_at_least(response.status.retry_after_ms)
                if await cluster.backoff(attempts):
                    continue
            elif self._must_resend(own_id, request, response, attempts):
                continue
            if attempts.in_doubt and not isinstance(response, pb.GetResponse):
                self._forget((request,))
                raise_in_doubt(response)
            return response

    def _forget(self, requests: Iterable[Request]) -> None:
        """Make the session's next read of each written shard STRONG: a write without an answer may have been done, at a
        revision that the session does not know."""
        if self.session is not None:
            for request in requests:
                if not isinstance(request, pb.GetRequest):
                    self.session.forget(request.key)

    def _must_resend(self, own_id: str, request: Any, response: Any, attempts: Attempts) -> bool:
        """Whether the request was changed and is to be sent again. A write has another request id then, because a
        shard refused it only for the time in its id. A read is STRONG then, because the shard had not reached the
        session's revision. After an overload, requests are sent again unchanged."""
        if self.ids is not None and type(response) is not pb.GetResponse:
            if own_id:
                self.ids.heard(response)
            elif renewed_id(self.ids, request, response, attempts):
                return True
        return self.session is not None and self.session.is_ahead(request, response)


def _entries_of(
    keys: Sequence[bytes], outcomes: Mapping[bytes, pb.GetResponse | FlottaError], values: Values | None
) -> list[Entry[Any] | None]:
    """The entries up to the first value that the response had no room for. Raises the first other error."""
    entries = []
    try:
        for key in keys:
            outcome = outcomes[key]
            if isinstance(outcome, FlottaError):
                raise outcome
            entries.append(entry_of(outcome, values))
    except PayloadTooLargeError:
        if len(keys) == 1:
            raise
    return entries
