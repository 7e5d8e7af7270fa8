"""Lets the SDK list and change jobs, with the caller's token. `KeyClient` sends its requests, and fails over."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final, NamedTuple

from flotta._async.calls import AsyncCalls
from flotta._async.connections import AsyncConnections
from flotta._async.gateways import AsyncGateways
from flotta._core.requests.attempts import Attempts
from flotta.errors import FlottaError
from flotta.transport.methods import Method
from flotta_cluster.queue_rows import QueueKeys

from flotta_admin.cluster.key_client import REQUEST_S, KeyClient, as_service_error, new_request_id
from flotta_admin.cluster.queues.limits import check_queue_name

STEP_MS: Final = 3 * REQUEST_S * 1000  # a step has several requests, which `KeyClient` limits


class OpenQueue(NamedTuple):
    """A queue for the time of one request. `now_ms`: the time of its shard when the request began."""

    client: KeyClient
    token: str
    table: str
    name: str
    keys: QueueKeys
    now_ms: int

    @contextmanager
    def sdk_calls(self) -> Iterator[AsyncCalls]:
        """They share nothing with other callers. The SDK's errors leave the block as ServiceErrors."""
        connections = AsyncConnections(lambda: _Gateways(self.client, self.token))
        try:
            yield AsyncCalls(connections, STEP_MS, ids=None, table=self.table)
        except FlottaError as error:
            raise as_service_error(error) from error


async def open_queue(client: KeyClient, token: str, table: str, name: str, own_time_ms: int) -> OpenQueue:
    """Open a queue at the time of its shard, or at `own_time_ms` if the shard's release reports none."""
    check_queue_name(name)
    shard = await client.queue_shard(token, table, name)
    return OpenQueue(client, token, table, name, QueueKeys(name), shard.time_ms or own_time_ms)


class _Gateways(AsyncGateways):
    """Replaces the SDK's connections, and opens none."""

    def __init__(self, client: KeyClient, token: str) -> None:
        super().__init__([""], None)
        self._client = client
        self._caller_token = token
        self.rest = _never_retry

    async def exchange(self, method: Method, message: Any, *_: Any, changes: bool = False, **__: Any) -> Any:
        if changes:
            message.ctx.CopyFrom(new_request_id())
        return await self._client.send(self._caller_token, method, message, is_write=changes)


async def _never_retry(attempts: Attempts) -> bool:
    """A page reports an overload at once."""
    return False
