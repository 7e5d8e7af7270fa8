"""The JSON of unsafe recovery, for shards and coordinators that have permanently lost their quorum."""

from __future__ import annotations

from typing import Annotated

from pydantic import Field, StrictBool, StrictStr

from flotta_admin.models.base import ID_CHARS_MAX, Answer, Request
from flotta_admin.models.operations import Order

DryRun = Annotated[StrictBool, Field(description="Change nothing; report what would happen and what may be lost.")]


class RecoverRequest(Request):
    """Recovers a shard from one replica after it has permanently lost its quorum. Writes that only the others had are
    lost."""

    dry_run: DryRun = False
    confirm: StrictStr = Field(
        default="",
        max_length=ID_CHARS_MAX,
        description="The shard ID again, to confirm that acknowledged writes may be lost. Not needed for a dry run.",
    )


class DropLostRequest(Request):
    """Drops a table with shards that have permanently lost their quorum."""

    dry_run: StrictBool = Field(default=False, description="Change nothing; report which shards are lost.")
    confirm: StrictStr = Field(default="", max_length=255, description="The table's name again, except for a dry run.")


class Survivor(Answer):
    """A replica that responded."""

    node_id: str = Field(description="The node that holds it.")
    last_index: int = Field(description="Index of the last entry of its log.")
    applied_index: int = Field(description="Index of the last entry that it has applied.")


class Recovery(Order):
    """The replica from which the shard is recovered."""

    dry_run: bool = Field(description="True if nothing was changed.")
    shard_id: str = Field(description="The shard.")
    node_id: str = Field(description="The node whose replica survives.")
    last_index: int = Field(description="Index of the last entry of that replica's log; later writes are lost.")
    survivors: list[Survivor] = Field(description="All replicas that responded.")


class RecoverCoordinatorsRequest(Request):
    """Makes one coordinator the only member when the quorum is permanently lost or has only an outdated log. Changes
    that only the others had are lost."""

    gone: list[StrictStr] = Field(
        default=[],
        max_length=16,
        description="IDs of the coordinators that are permanently lost. Their data directories must never "
        "be used again.",
    )
    dry_run: DryRun = False
    confirm: StrictStr = Field(
        default="",
        max_length=ID_CHARS_MAX,
        description="ID of the coordinator that survives, as reported by a dry run. Not needed for a dry run.",
    )


class ReplaceCoordinatorRequest(Request):
    """Removes one coordinator that is permanently lost while the others have a quorum."""

    node_id: StrictStr = Field(
        min_length=1, max_length=ID_CHARS_MAX, description="The coordinator whose data directory is permanently lost."
    )
    dry_run: StrictBool = Field(
        default=False, description="Change nothing; report what would happen, or why it would be refused."
    )


class CoordinatorHolding(Answer):
    """The state of one coordinator; its numbers are 0 if it did not answer, or is not part of a cluster yet."""

    node_id: str = Field(description="Its id.")
    state: str = Field(
        description="ANSWERS, SILENT, or UNREADABLE: something responds at its address, but not as this coordinator "
        "in this release."
    )
    last_term: int = Field(description="Term of the last entry of its log.")
    last_index: int = Field(description="Index of the last entry of its log.")
    applied_index: int = Field(description="Index of the last entry that it has applied.")
    map_version: int = Field(description="Version of its map.")
    leader_id: str | None = Field(description="ID of the leader that it knows; null if it knows none.")


class CoordinatorRecovery(Answer):
    """The surviving coordinator, or why none can be chosen."""

    message: str = Field(description="What happens next; empty if the request is rejected.")
    dry_run: bool = Field(description="True if nothing was changed.")
    refused: str = Field(description="In a dry run: why the request would be rejected; empty if it would succeed.")
    node_id: str = Field(description="The surviving coordinator; empty if the request is rejected.")
    map_version: int = Field(
        description="Version of its map, after the recovery if there was one; 0 if the request is rejected."
    )
    seen_map_version: int = Field(
        description="The newest map version seen by any reachable coordinator or storage node."
    )
    voters: list[str] = Field(description="IDs of the voters before the request, according to the most complete log.")
    coordinators: list[CoordinatorHolding] = Field(description="All coordinators before the request.")


class CoordinatorReplacement(Answer):
    """Whether a lost coordinator is removed, or why it cannot be."""

    message: str = Field(description="What happens next; empty if the request is rejected.")
    dry_run: bool = Field(description="True if nothing was changed.")
    refused: str = Field(description="In a dry run: why the request would be rejected; empty if it would succeed.")
    node_id: str = Field(description="The coordinator named in the request.")
    leader_id: str = Field(description="The leader, which performs the removal; empty if no leader is known.")
    voters: list[str] = Field(description="IDs of the voters before the request.")
    coordinators: list[CoordinatorHolding] = Field(description="All coordinators before the request.")
