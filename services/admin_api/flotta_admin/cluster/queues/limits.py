"""Pauses and limits a queue with the SDK, for the API and the console. Unlike the SDK, it creates no table."""

from __future__ import annotations

from flotta._async.queues.queue_limits import store_limits
from flotta_cluster.errors import InvalidArgument
from flotta_cluster.queues.limits import LimitChange

from flotta_admin.cluster.key_client import KeyClient
from flotta_admin.cluster.queues.sdk_calls import open_queue


async def change_limits(client: KeyClient, token: str, table: str, name: str, change: LimitChange) -> None:
    queue = await open_queue(client, token, table, name)
    if table not in (await client.tables(token)).for_queues:
        raise InvalidArgument(f"table {table} has no tags, so it cannot hold queues")
    with queue.sdk_calls() as calls:
        await store_limits(calls, name, change, calls.attempts(None))
