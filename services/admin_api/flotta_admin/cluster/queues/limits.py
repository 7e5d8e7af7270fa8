"""Pauses and limits a queue for the API and the console, with the same checks as the SDK."""

from __future__ import annotations

from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import InvalidArgument, PreconditionFailed, ServiceError, Timeout, Unavailable
from flotta_cluster.features import Feature
from flotta_cluster.queue_rows import QueueKeys, queue_name_fault
from flotta_cluster.queues.limits import LimitChange, fence_txn, limit_txn

from flotta_admin.cluster.key_client import KeyClient


async def change_limits(client: KeyClient, token: str, table: str, name: str, change: LimitChange) -> None:
    check_queue_name(name)
    shard = await client.queue_shard(token, table, name)
    if table not in (await client.tables(token)).for_queues:
        raise InvalidArgument(f"table {table} has no tags, so it cannot hold queues")
    if shard.is_mirror:
        raise PreconditionFailed(
            f"table {table} is a mirror: pause and limit its queues at its source, or promote it",
            ErrorInfo(ErrorReason.IS_MIRROR),
        )
    if change.restricts:
        _check_level(name, shard.level)
    keys = QueueKeys(name)
    await client.commit(token, table, limit_txn(keys, change))
    if not change.restricts:
        return
    try:
        await client.commit(token, table, fence_txn(keys))
    except ServiceError as error:
        raise Timeout(f"the setting is stored, but takes in flight may still ignore it: {error.message}") from error


def check_queue_name(name: str) -> None:
    if fault := queue_name_fault(name):
        raise InvalidArgument(f"queue {fault}")


def _check_level(name: str, level: int) -> None:
    if level < 0:
        raise Unavailable(
            f"a storage node of queue {name} has not reported its release yet", ErrorInfo(ErrorReason.NOT_READY)
        )
    if level < Feature.QUEUE_CONTROLS.level:
        raise PreconditionFailed(
            f"a gateway or a storage node runs a release without {Feature.QUEUE_CONTROLS.label}: upgrade it first",
            ErrorInfo(ErrorReason.UPGRADE_REQUIRED),
        )
