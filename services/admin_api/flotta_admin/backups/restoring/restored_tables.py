"""The tables of a restore, which accept no writes until every row is loaded.

Each request is idempotent and is retried until it gets a response. `default` may already have shards, as in a new
cluster of `flotta dev`. They are replaced if they were never written to: first they stop accepting writes, then each
shard is checked.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from flotta_backup.format.files import compressed_bytes
from flotta_backup.format.manifest import Manifest
from flotta_backup.format.saved_permissions import saved_grants
from flotta_backup.restore_plan import Target, saved_indexes
from flotta_cluster.errors import PreconditionFailed, ServiceError, Timeout, Unavailable
from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_cluster.health.findings import drop_lost_advice
from flotta_cluster.tables.table_options import (
    encode_options,
)
from flotta_cluster.tables.table_records import shards_of
from flotta_proto.flotta import operator_pb2 as pb
from flotta_proto.kvdb.coordinator_pb2 import ClusterState
from tenacity import AsyncRetrying, retry_if_exception_type, stop_after_attempt, wait_fixed

from flotta_admin.backups.shard_client import ShardClient
from flotta_admin.cluster.coordinator import CoordinatorClient

TRIES: Final = 12
PAUSE_S: Final = 0.5
LOOK_S: Final = 3.0  # time for a shard to say whether it was written to


@dataclass(frozen=True, slots=True)
class RestoreSource:
    """The backup that the coordinators remember for an unfinished restore."""

    backup: str  # the backup's fingerprint
    directory: str  # as the operator named it
    is_partial: bool = False  # it was made from an archive that lacks rows


async def check_unwritten(client: ShardClient, state: ClusterState, *, to_the_end: bool = False) -> None:
    """PreconditionFailed if `default` was written to, or if a shard cannot say. `to_the_end`: also count log entries
    that may not be committed."""
    shards = [shard.shard_id for shard in shards_of(state, DEFAULT_TABLE)]
    asked = (client.written(shard_id, to_the_end=to_the_end, timeout_s=LOOK_S) for shard_id in shards)
    answers = await asyncio.gather(*asked, return_exceptions=True)
    text = "directory: the default table already has shards"
    if_lost = f"; if a shard is permanently lost, first {drop_lost_advice(DEFAULT_TABLE)}"
    advice = if_lost if any(isinstance(answer, ServiceError) for answer in answers) else ""
    for shard_id, answer in zip(shards, answers, strict=True):
        if isinstance(answer, ServiceError):
            raise PreconditionFailed(
                f"{text}, and {shard_id} did not report whether it was ever written to: {answer.message}{advice}"
            )
        if isinstance(answer, BaseException):
            raise answer
        if answer:
            text += f", and {shard_id} was written to: restore into a new cluster, or under another name{advice}"
            raise PreconditionFailed(text)


async def make_tables(
    coordinators: CoordinatorClient,
    client: ShardClient,
    number: int,
    source: RestoreSource,
    manifest: Manifest,
    wanted: Sequence[Target],
    revision_base: int,
    directory: Path,
) -> dict[str, int]:
    """Returns the bytes that are reserved for one copy of each table, by name."""
    state = await coordinators.state(all_tables=True)
    if state.partitioning.num_shards and any(target.name == DEFAULT_TABLE and not target.resumes for target in wanted):
        await send_with_retries(coordinators.order, "HoldDefault", pb.HoldDefaultRequest(number=number))
        await check_unwritten(client, await coordinators.state(all_tables=True), to_the_end=True)
    here = manifest.cluster_id if manifest.cluster_id == state.cluster_id else ""
    tables = [_table(target, manifest, target.saved.table_id if here else "") for target in wanted]
    for table, target in zip(tables, wanted, strict=True):
        table.options.CopyFrom(encode_options(target.options))
        if not target.resumes:  # a resumed table already holds an unknown share of its rows
            table.file_bytes = await asyncio.to_thread(compressed_bytes, directory, target.saved.shards)
    request = pb.RestoreTablesRequest(
        number=number, backup=source.backup, directory=source.directory, tables=tables, revision_base=revision_base
    )
    if manifest.ended_ms > 1 and not source.is_partial:  # `flotta table undo` trusts a copy that has an origin
        request.saved_ms = manifest.ended_ms
    await send_with_retries(coordinators.order, "RestoreTables", request)
    return {table.name: table.file_bytes for table in tables}


async def finish(coordinators: CoordinatorClient, number: int, outcome: str) -> None:
    """Let the tables accept writes, unless they are read-only."""
    await send_with_retries(
        coordinators.order, "FinishRestore", pb.FinishRestoreRequest(number=number, outcome=outcome)
    )


def _table(target: Target, manifest: Manifest, source_id: str) -> pb.RestoreTablesRequest.Table:
    options = target.saved.options
    return pb.RestoreTablesRequest.Table(
        name=target.name,
        num_shards=target.num_shards,
        replication_factor=target.replication_factor,
        tags=target.has_tags,
        saved_name=target.saved.name,
        source_id=source_id,
        has_rights=manifest.has_rights or "rights" in options,
        indexes=saved_indexes(target.saved),
        grants=saved_grants(options.get("rights", {})),
    )


async def send_with_retries(send: Callable[[str, Any], Awaitable[object]], method: str, request: Any) -> None:
    """Retry the request until it gets a response. After `TRIES` attempts, raises the last Timeout or Unavailable."""
    async for attempt in AsyncRetrying(
        retry=retry_if_exception_type((Timeout, Unavailable)),
        stop=stop_after_attempt(TRIES),
        wait=wait_fixed(PAUSE_S),
        reraise=True,
    ):
        with attempt:
            await send(method, request)
