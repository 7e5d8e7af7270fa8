"""Bodies for operations and the requests that start them."""

from __future__ import annotations

from pydantic import Field, StrictStr

from flotta_admin.models.base import Answer, Request


class Operation(Answer):
    """A long-running task started by an operator. `waits_for` is always null for backups, restores and compactions, and
    in the response that starts an operation."""

    id: int = Field(description="Its number.")
    operation: str = Field(
        description="drain, decommission, replication-factor, shard-count, rebalance, move, placement, leadership, "
        "recover, backup, restore or compaction."
    )
    subject: str = Field(description="The id of the node, table or shard, or the directory, that it is about.")
    text: str = Field(description="A description of the operation.")
    status: str = Field(description="RUNNING, DONE, FAILED or CANCELLED.")
    begun_ms: int = Field(description="Start time, in ms since the epoch.")
    ended_ms: int | None = Field(description="End time; null while it is RUNNING.")
    steps_total: int = Field(description="Number of steps, such as replicas to move or shards to copy.")
    steps_done: int = Field(description="Number of completed steps.")
    outcome: str | None = Field(description="Its result; null while it is RUNNING.")
    progress: str | None = Field(default=None, description="While a split is being prepared: how far its copy is.")
    waits_for: str | None = Field(
        default=None, description="Why it is blocked and what would unblock it; null if it is not blocked."
    )
    by: str = Field(default="", description='Who requested it, such as "credential ann"; empty if that is unknown.')


class Operations(Answer):
    """Operations, newest first."""

    operations: list[Operation] = Field(description="Running and recently finished operations.")


class Order(Answer):
    """The result of a request."""

    message: str = Field(description="What happens next.")
    map_version: int = Field(description="Version of the map after the request.")
    operation: Operation | None = Field(description="The operation that the request belongs to; null if there is none.")


class TriggerRequest(Request):
    """KvDB's request for a rebalance or a compaction. The response is not an `Order`: it echoes this JSON, with the
    operation's number, if any, in the X-Operation-Id header."""

    operation: StrictStr | None = Field(
        default=None,
        description="REBALANCE or COMPACT, case-insensitive; ignored if the path names the operation.",
    )
    parameters: dict[StrictStr, StrictStr] | None = Field(default=None, description="Accepted and ignored.")
    target_shards: list[StrictStr] | None = Field(
        default=None, description="Shards to compact; empty: all shards. A rebalance takes none."
    )
    target_nodes: list[StrictStr] | None = Field(
        default=None, description="Nodes to compact on; empty: all that are not DEAD. A rebalance takes none."
    )
