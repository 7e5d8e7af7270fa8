"""The JSON of the cluster as a whole: its map, configuration, findings and decisions."""

from __future__ import annotations

from typing import Any

from pydantic import Field

from flotta_admin.models.base import Answer, CountOfShards, MapVersionNumber, Request
from flotta_admin.models.nodes import Node
from flotta_admin.models.shards import Shard


class Partitioning(Answer):
    """Numbers of the table `default`."""

    num_shards: int = Field(description="Number of shards; 0 before shard-init.")
    replication_factor: int = Field(description="Replicas that each shard should have; 0 before shard-init.")


class PartitioningStrings(Answer):
    """`Partitioning` with its numbers as strings, as KvDB's summary has them."""

    num_shards: str = Field(description="Number of shards, as a string.")
    replication_factor: str = Field(description="Replicas per shard, as a string.")


class ShardMapSnapshot(Answer):
    """All nodes, and the shards of the table `default`, at one version of the shard map."""

    map_version: MapVersionNumber
    nodes: dict[str, Node] = Field(description="Nodes by id.")
    shards: dict[str, Shard] = Field(description="Shards of the table default, by id.")
    partitioning: Partitioning = Field(description="Shard count and replication factor of the table default.")


class MapVersion(Answer):
    """The version of the shard map."""

    map_version: MapVersionNumber


class Finding(Answer):
    """Something that is wrong with the cluster, or worth knowing."""

    kind: str = Field(description="Kind of finding, for programs: quorum-lost, drain-stuck, node-drained, …")
    subject: str = Field(description="The node, table, shard or operation that it is about; empty: the cluster.")
    text: str = Field(description="What was found and what to do, in a sentence.")
    is_problem: bool = Field(description="Whether an operator may have to act.")


class Findings(Answer):
    """What the coordinators know about the state of a cluster. `flotta status` also asks the processes themselves."""

    findings: list[Finding] = Field(description="Problems and notes.")


class ClusterSummary(Answer):
    """The cluster at a glance. Its shards are those of the table `default`; the problems and notes are about all
    tables."""

    map_version: MapVersionNumber
    total_nodes: int = Field(description="Registered nodes.")
    alive_nodes: int = Field(description="Nodes that are ALIVE.")
    suspect_nodes: int = Field(description="Nodes that are SUSPECT.")
    dead_nodes: int = Field(description="Nodes that are DEAD.")
    total_shards: int = Field(description="Shards of the table default.")
    stable_shards: int = Field(description="Shards of default that are STABLE and have a quorum.")
    moving_shards: int = Field(description="Shards of default that are MOVING.")
    replication_factor: int = Field(description="Replicas that each shard should have; 0 before shard-init.")
    partitioning_config: PartitioningStrings = Field(description="Numbers of the table default, as strings.")
    nodes: list[Node] = Field(description="The nodes, by id.")
    shards: list[Shard] = Field(description="The shards of default, by index.")
    problems: list[str] = Field(
        default=[],
        exclude_if=lambda problems: not problems,
        description="What is wrong with the cluster and what to do, a sentence each; left out if nothing is.",
    )
    notes: list[str] = Field(
        default=[],
        exclude_if=lambda notes: not notes,
        description="What is worth knowing though nothing is wrong, a sentence each; left out if there is none.",
    )


class ClusterConfig(Partitioning, MapVersion):
    """The numbers of the table `default`, and the version of the shard map."""


class ConfigRequest(Request):
    """Changes numbers of the table `default`. A field that is left out stays as it is."""

    num_shards: CountOfShards | None = Field(default=None, description="New number of shards, from 1 to 4096.")
    replication_factor: CountOfShards | None = Field(
        default=None, description="New number of replicas of each shard, from 1 to 16."
    )
    map_version: Any = Field(
        default=None, description="Accepted and ignored, so that a program can send back what it has read."
    )


class ShardInitRequest(Request):
    """Creates the shards, once. Repeating it with the numbers that they have now changes nothing."""

    num_shards: CountOfShards = Field(default=8, description="How many shards to create.")
    replication_factor: CountOfShards = Field(default=2, description="How many replicas each shard gets.")


class ShardInitAnswer(Answer):
    """The numbers of the created shards."""

    success: bool = Field(description="Always true; a refusal is an error status.")
    num_shards: int = Field(description="The number in the request.")
    replication_factor: int = Field(description="The number in the request.")


class Decision(Answer):
    """A decision of the coordinators, with its reason."""

    number: int = Field(description="Grows by one with every decision.")
    time_ms: int = Field(description="Time of the decision, in ms since the epoch.")
    map_version: int = Field(description="Version of the map after the decision.")
    kind: str = Field(description="Kind of decision: node-dead, shard-leader, shard-move, …")
    subject: str = Field(description="The node, shard, table, coordinator, credential or directory that it is about.")
    reason: str = Field(description="The reason, in one sentence.")
    by: str = Field(
        description='Who ordered it: "credential ann" or "the admin key"; empty if nobody did, or if that is unknown.'
    )


class Decisions(Answer):
    """Decisions, oldest first."""

    decisions: list[Decision] = Field(description="Decisions, oldest first.")
