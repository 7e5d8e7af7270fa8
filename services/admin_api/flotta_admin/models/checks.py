"""The JSON of the replica consistency check and the restart check."""

from __future__ import annotations

from pydantic import Field

from flotta_admin.models.base import Answer


class CheckedReplica(Answer):
    """The rows of one replica, as a digest."""

    node_id: str = Field(description="The node that has it.")
    applied_index: int = Field(description="Index of the last log entry that it has applied.")
    keys: int = Field(description="Number of its rows that have not expired; 0 if the node did not respond.")
    sha256: str = Field(description="Digest of these rows; empty if the node did not respond.")
    wrong: str = Field(description="Why the node did not respond; empty if it did.")


class CheckedShard(Answer):
    """Whether the replicas of a shard hold the same rows."""

    shard_id: str = Field(description="The shard.")
    table: str = Field(description="The name of its table.")
    state: str = Field(
        description="AGREE, DIFFER, SILENT (a replica did not respond, or there is none) or BUSY (writes kept its "
        "replicas at different entries)."
    )
    text: str = Field(description="A description of the state.")
    replicas: list[CheckedReplica] = Field(description="Its replicas, by node.")


class Check(Answer):
    """The result of a check of the whole cluster."""

    map_version: int = Field(description="Version of the map that was checked.")
    problems: list[str] = Field(description="The problems found. BUSY shards are not listed.")
    shards: list[CheckedShard] = Field(
        description="The shards of all tables, except tables that are being dropped and shards that a split has "
        "yet to create."
    )


class MayRestart(Answer):
    """Whether a process can be restarted now, or should wait."""

    name: str = Field(description="The process, as the request names it.")
    kind: str = Field(description="storage node, coordinator, gateway or machine.")
    may_restart: bool = Field(description="Whether it can be restarted now. The remarks may still apply.")
    reasons: list[str] = Field(description="Why it should not be restarted now.")
    remarks: list[str] = Field(description="What any restart interrupts while the process is down.")
