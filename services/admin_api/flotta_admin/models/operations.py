"""The JSON of operations, and of the orders that begin them."""

from __future__ import annotations

from pydantic import Field, StrictStr

from flotta_admin.models.base import Answer, Request


class Operation(Answer):
    """Long work that an operator ordered. `waits_for` is always null for backups, restores and compactions, and in the
    answer to an order."""

    id: int = Field(description="Its number.")
    operation: str = Field(
        description="drain, decommission, replication-factor, shard-count, rebalance, move, placement, leadership, "
        "recover, backup, restore or compaction."
    )
    subject: str = Field(description="The id of the node, table or shard, or the directory, that it is about.")
    text: str = Field(description="The order, in words.")
    status: str = Field(description="RUNNING, DONE, FAILED or CANCELLED.")
    begun_ms: int = Field(description="When it began, in ms since the epoch.")
    ended_ms: int | None = Field(description="When it ended; null while it is RUNNING.")
    steps_total: int = Field(description="Number of steps, such as replicas to move or shards to copy.")
    steps_done: int = Field(description="Number of completed steps.")
    outcome: str | None = Field(description="How it ended, in a sentence; null while it is RUNNING.")
    waits_for: str | None = Field(
        default=None, description="Why it is stuck and what would let it go on, in a sentence; null if it is not stuck."
    )
    by: str = Field(default="", description='Who ordered it, as in "credential ann"; empty if that is unknown.')


class Operations(Answer):
    """Operations, newest first."""

    operations: list[Operation] = Field(description="All running operations and the newest ended ones.")


class Order(Answer):
    """The outcome of an order."""

    message: str = Field(description="What happens now, in a sentence.")
    map_version: int = Field(description="Version of the map after the order.")
    operation: Operation | None = Field(description="The operation that the order belongs to; null if there is none.")


class TriggerRequest(Request):
    """KvDB's order for a rebalance or a compaction. The answer is no `Order`: it repeats this JSON, and its header
    X-Operation-Id has the number of the operation, if there is one."""

    operation: StrictStr | None = Field(
        default=None,
        description="REBALANCE or COMPACT, in upper or lower case; ignored if the path names the operation.",
    )
    parameters: dict[StrictStr, StrictStr] | None = Field(default=None, description="Accepted and ignored.")
    target_shards: list[StrictStr] | None = Field(
        default=None, description="Shards to compact; empty: all shards. A rebalance takes none."
    )
    target_nodes: list[StrictStr] | None = Field(
        default=None, description="Nodes to compact on; empty: all that are not DEAD. A rebalance takes none."
    )
