"""Commands that change tables, for the HTTP routes and the console."""

from __future__ import annotations

import uuid

from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import NotFound, PreconditionFailed
from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_cluster.tables.table_options import (
    encode_options,
    options_in,
    without_defaults,
)
from flotta_cluster.tables.table_records import tables_of
from flotta_proto.flotta import operator_pb2, tables_pb2

from flotta_admin.cluster import convert
from flotta_admin.cluster.coordinator import CoordinatorClient
from flotta_admin.models.operations import Order
from flotta_admin.models.tables import CreateTableRequest, DroppedTable, ReplicationProgress


async def create_table(coordinators: CoordinatorClient, wanted: CreateTableRequest) -> tables_pb2.CreateTableResponse:
    """Return once each shard has a leader."""
    table = tables_pb2.CreateTableRequest(
        name=wanted.name,
        num_shards=wanted.num_shards,
        replication_factor=wanted.replication_factor or 0,
        token=uuid.uuid4().hex,
    )
    options = encode_options(without_defaults(options_in(wanted)))
    request = tables_pb2.CreateWithOptionsRequest(table=table, tags=wanted.tags, options=options)
    return await coordinators.create_table(request)


async def drop_table(coordinators: CoordinatorClient, name: str, table_id: str = "") -> DroppedTable:
    """Return once the table accepts no more writes. `table_id`: refuse to drop a newer table with the same name."""
    if name == DEFAULT_TABLE:
        raise PreconditionFailed(
            "table: default cannot be dropped, since KvDB's clients need it",
            ErrorInfo(ErrorReason.DEFAULT_TABLE_REQUIRED, field="table"),
        )
    table = next(
        (record for record in tables_of(await coordinators.state(all_tables=True)) if record.name == name), None
    )
    if table is None:
        raise NotFound(f"Table not found: {name}")
    if table_id not in ("", table.table_id):
        raise PreconditionFailed(
            f"table: {name} was dropped in the meantime, and another table now has its name",
            ErrorInfo(ErrorReason.OUTDATED, field="table"),
        )
    dropped = await coordinators.drop_table(table.table_id)
    return DroppedTable(name=name, table_id=dropped.table_id, map_version=dropped.map_version)


async def set_shard_count(coordinators: CoordinatorClient, name: str, num_shards: int) -> Order:
    request = operator_pb2.SetShardCountRequest(table=name, num_shards=num_shards)
    return convert.order(await coordinators.order("SetShardCount", request))


async def set_replication_factor(coordinators: CoordinatorClient, name: str, replicas: int) -> Order:
    request = operator_pb2.SetTableReplicationFactorRequest(table=name, replication_factor=replicas)
    return convert.order(await coordinators.order("SetTableReplicationFactor", request))


async def set_all_replication_factors(coordinators: CoordinatorClient, replicas: int) -> Order:
    request = operator_pb2.SetReplicationFactorRequest(replication_factor=replicas)
    return convert.order(await coordinators.order("SetAllReplicationFactors", request))


async def replication_progress(coordinators: CoordinatorClient) -> ReplicationProgress:
    state = await coordinators.state(all_tables=True)
    factors = {table.table_id: table.replication_factor for table in tables_of(state)}
    shards = (shard for shard in state.shards.values() if shard.detail.table in factors)
    return ReplicationProgress(shards_left=sum(len(shard.replicas) != factors[shard.detail.table] for shard in shards))
