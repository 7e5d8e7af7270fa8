"""The JSON of tables."""

from __future__ import annotations

from flotta_cluster.requests.request_limits import VALUE_BYTES_MAX
from pydantic import Field, StrictBool, StrictInt, StrictStr

from flotta_admin.models.base import Answer, ConfigState, CountOfShards, Epoch, Leader, Replicas, Request


class Table(Answer):
    """A table: a keyspace with shards of its own."""

    name: str = Field(description="The table's name.")
    table_id: str = Field(
        description="The table's id, never used again. The names of its shards begin with it, except in `default`."
    )
    num_shards: int = Field(description="Number of shards, without those that come or go.")
    replication_factor: int = Field(
        description="Replicas that each shard should have, unless an operator chose its nodes."
    )
    read_only: bool = Field(description="Whether it is set to refuse writes.")
    value_bytes_max: int = Field(
        description="Largest value that it accepts, in bytes, if the storage nodes accept as much; 0: their limit."
    )
    tags: bool = Field(description="Whether the part of a key between { and }, if it has one, decides its shard.")
    mirror: bool = Field(description="Whether it follows a table of another cluster, which alone takes writes.")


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
    num_shards: CountOfShards = Field(default=1, description="Number of shards, from 1 to 4096.")
    replication_factor: CountOfShards | None = Field(
        default=None,
        description="Replicas of each shard, from 1 to 16; null: the coordinators' table_replicas, by default 3.",
    )
    tags: StrictBool = Field(
        default=False, description="Let the part of a key between { and }, if it has one, decide its shard."
    )


class TableOptionsRequest(Request):
    """Changes options of a table. An option that is left out stays as it is."""

    read_only: StrictBool | None = Field(default=None, description="Refuse writes. Rows still expire.")
    value_bytes_max: StrictInt | None = Field(
        default=None,
        ge=0,
        le=VALUE_BYTES_MAX,
        description="Largest value that it accepts, in bytes, up to 16777216, if the storage nodes accept as much; "
        "0: their limit.",
    )


class DroppedTable(Answer):
    """A table that was dropped."""

    name: str = Field(description="Its name, which another table can have now.")
    table_id: str = Field(description="Its id, which is never used again.")
    map_version: int = Field(description="Version of the map after the drop.")


class ReplicationFactorRequest(Request):
    """Changes how many replicas each shard has."""

    replication_factor: CountOfShards = Field(description="From 1 to 16.")


class ShardCountRequest(Request):
    """Changes how many shards a table has."""

    num_shards: CountOfShards = Field(description="From 1 to 4096.")
