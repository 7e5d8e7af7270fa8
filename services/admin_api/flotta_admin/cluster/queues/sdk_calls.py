"""Lets the SDK read and change queues, with the caller's token. `KeyClient` sends its requests, and fails over."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Any, Final, NamedTuple

from flotta._async.calls import AsyncCalls
from flotta._async.connections import AsyncConnections
from flotta._async.gateways import AsyncGateways
from flotta._async.queues.queue_stats import read_queue_time_ms
from flotta._core.requests.attempts import Attempts
from flotta._core.requests.retries import READ, RetryPolicy
from flotta.errors import FlottaError
from flotta.transport.methods import Method
from flotta_cluster.errors import InvalidArgument
from flotta_cluster.queue_rows import QueueKeys, queue_name_fault

from flotta_admin.cluster.key_client import REQUEST_S, KeyClient, as_service_error, new_request_id

STEP_MS: Final = 3 * REQUEST_S * 1000  # a step has several requests, which `KeyClient` limits


class OpenQueue(NamedTuple):
    """A queue for the time of one request. `now_ms`: the time of its shard when the request began."""

    client: KeyClient
    token: str
    table: str
    name: str
    keys: QueueKeys
    now_ms: int

    def sdk_calls(self) -> AbstractContextManager[AsyncCalls]:
        return _sdk_calls(self.client, self.token, self.table)


async def open_queue(client: KeyClient, token: str, table: str, name: str) -> OpenQueue:
    check_queue_name(name)
    with _sdk_calls(client, token, table) as calls:
        now_ms = await read_queue_time_ms(calls, name, None)
    return OpenQueue(client, token, table, name, QueueKeys(name), now_ms)


def check_queue_name(name: str) -> None:
    if fault := queue_name_fault(name):
        raise InvalidArgument(f"queue {fault}")


@contextmanager
def _sdk_calls(client: KeyClient, token: str, table: str) -> Iterator[AsyncCalls]:
    """Yield calls that share nothing with other callers. The SDK's errors leave the block as ServiceErrors."""
    connections = AsyncConnections(lambda: _Gateways(client, token))
    try:
        yield AsyncCalls(connections, STEP_MS, ids=None, table=table)
    except FlottaError as error:
        raise as_service_error(error) from error


class _Gateways(AsyncGateways):
    """Replaces the SDK's connections, and opens none."""

    def __init__(self, client: KeyClient, token: str) -> None:
        super().__init__([""], None)
        self._client = client
        self._caller_token = token
        self.backoff = _never_retry

    async def exchange(self, method: Method, message: Any, *_: Any, retry: RetryPolicy = READ, **__: Any) -> Any:
        if retry.changes:
            message.ctx.CopyFrom(new_request_id())
        return await self._client.send(self._caller_token, method, message, is_write=retry.changes)


async def _never_retry(attempts: Attempts) -> bool:
    """A page reports an overload at once."""
    return False
