"""Asks a shard of a mirror whether it was promoted. The shard knows this before the gateway's map does."""

from __future__ import annotations

from flotta_runtime.clock import Clock

from flotta_gateway.dispatch.dispatcher import Dispatcher
from flotta_gateway.dispatch.node_call import RequestFailed
from flotta_gateway.mirrors.replication.local_shard import LocalShard
from flotta_gateway.watches.shard_requests import WatchedTable


async def still_follows(dispatcher: Dispatcher, clock: Clock, table: str, table_id: str, index: int) -> bool:
    """True only if the shard had taken no write of a client when this call began."""
    try:
        landed = await LocalShard(dispatcher, WatchedTable(table, table_id), index, clock).progress()
    except RequestFailed:
        return False
    return not landed.progress.ended_ms
