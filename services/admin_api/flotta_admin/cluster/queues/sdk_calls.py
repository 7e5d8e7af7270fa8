"""Opens a queue for the SDK's calls, with the caller's token."""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import NamedTuple

from flotta._async.calls import AsyncCalls
from flotta._async.queues.queue_stats import read_queue_time_ms
from flotta_cluster.errors import InvalidArgument
from flotta_cluster.queue_rows import QueueKeys, queue_name_fault

from flotta_admin.cluster.key_client import KeyClient


class OpenQueue(NamedTuple):
    """A queue for the time of one request. `now_ms`: the time of its shard when the request began."""

    client: KeyClient
    token: str
    table: str
    name: str
    keys: QueueKeys
    now_ms: int

    def sdk_calls(self) -> AbstractContextManager[AsyncCalls]:
        return self.client.sdk_calls(self.token, self.table)


async def open_queue(client: KeyClient, token: str, table: str, name: str) -> OpenQueue:
    check_queue_name(name)
    with client.sdk_calls(token, table) as calls:
        now_ms = await read_queue_time_ms(calls, name, None)
    return OpenQueue(client, token, table, name, QueueKeys(name), now_ms)


def check_queue_name(name: str) -> None:
    if fault := queue_name_fault(name):
        raise InvalidArgument(f"queue {fault}")
