"""The JSON of tables."""

from __future__ import annotations

from flotta_cluster.cluster_limits import REPLICATION_FACTOR_MAX, SHARDS_MAX
from flotta_cluster.requests.request_limits import TTL_MS_MAX, VALUE_BYTES_MAX
from pydantic import Field, StrictBool, StrictInt, StrictStr

from flotta_admin.models.base import Answer, ConfigState, CountOfShards, Epoch, Leader, Replicas, Request

_DEFAULT_TTL = "The TTL of rows that the SDK writes without one from now on; 0: they never expire."


class Table(Answer):
    """A table: a keyspace with shards of its own."""

    name: str = Field(description="The table's name.")
    table_id: str = Field(
        description="The table's id, never used again. The names of its shards begin with it, except in `default`."
    )
    num_shards: int = Field(description="Number of shards, excluding those being created or removed.")
    replication_factor: int = Field(
        description="Replicas that each shard should have, unless an operator chose its nodes."
    )
    read_only: bool = Field(description="Whether it is set to refuse writes.")
    value_bytes_max: int = Field(
        description="Maximum value size in bytes, capped by the storage nodes' limit; 0 uses their limit."
    )
    tags: bool = Field(description="Whether the part of a key between { and }, if it has one, decides its shard.")
    mirror: bool = Field(description="Whether it follows a table in another cluster; only that table accepts writes.")
    grow: bool = Field(description="Whether it splits by itself when its shards get large or busy.")
    leader_zone: str = Field(description="The zone that should lead its shards; empty: no preference.")
    default_ttl_ms: int = Field(description="The TTL of rows that the SDK writes without one; 0: they never expire.")


class TableShard(Answer):
    """A shard of a table."""

    id: str = Field(description="The shard's name.")
    leader: Leader
    replicas: Replicas
    epoch: Epoch
    state: ConfigState


class TableWithShards(Table):
    """A table and its shards."""

    shards: list[TableShard] = Field(description="The shards, by index.")


class CreateTableRequest(Request):
    """Creates a table."""

    name: StrictStr = Field(
        description="1 to 200 printable characters without '/', and without spaces around them; not '.' or '..'."
    )
    num_shards: CountOfShards = Field(default=1, description=f"Number of shards, from 1 to {SHARDS_MAX}.")
    replication_factor: CountOfShards | None = Field(
        default=None,
        description=f"Replicas per shard, from 1 to {REPLICATION_FACTOR_MAX}; "
        "null: the coordinators' table_replicas, by default 3.",
    )
    tags: StrictBool = Field(
        default=False, description="Let the part of a key between { and }, if it has one, decide its shard."
    )
    grow: StrictBool = Field(
        default=False,
        description="Split the table when its shards get large or busy. It starts with 3 shards instead of 1.",
    )
    leader_zone: str = Field(default="", max_length=128, description="The zone that should lead its shards.")
    default_ttl_ms: StrictInt = Field(default=0, ge=0, le=TTL_MS_MAX, description=_DEFAULT_TTL)


class TableOptionsRequest(Request):
    """Changes options of a table. An option that is omitted is unchanged."""

    read_only: StrictBool | None = Field(default=None, description="Refuse writes. Rows still expire.")
    value_bytes_max: StrictInt | None = Field(
        default=None,
        ge=0,
        le=VALUE_BYTES_MAX,
        description="Maximum value size in bytes, up to 16777216 and capped by the storage nodes' limit; 0 uses "
        "their limit.",
    )
    grow: StrictBool | None = Field(default=None, description="Split it when its shards get large or busy.")
    leader_zone: str | None = Field(
        default=None, max_length=128, description="The zone that should lead its shards; empty: no preference."
    )
    default_ttl_ms: StrictInt | None = Field(default=None, ge=0, le=TTL_MS_MAX, description=_DEFAULT_TTL)


class DroppedTable(Answer):
    """A table that was dropped."""

    name: str = Field(description="Its name, which can now be reused.")
    table_id: str = Field(description="Its id, which is never reused.")
    map_version: int = Field(description="Version of the map after the drop.")


class ReplicationFactorRequest(Request):
    """Changes how many replicas each shard has."""

    replication_factor: CountOfShards = Field(description=f"From 1 to {REPLICATION_FACTOR_MAX}.")


class ReplicationProgress(Answer):
    """How far the shards of all tables are from their replication factors."""

    shards_left: int = Field(description="Shards with more or fewer replicas than their table's replication factor.")


class ShardCountRequest(Request):
    """Changes how many shards a table has."""

    num_shards: CountOfShards = Field(description=f"From 1 to {SHARDS_MAX}.")
