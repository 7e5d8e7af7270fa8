"""The JSON of orders about coordinators that are lost for good."""

from __future__ import annotations

from pydantic import Field, StrictBool, StrictStr

from flotta_admin.models.base import ID_CHARS_MAX, Answer, Request


class RecoverCoordinatorsRequest(Request):
    """Lets one coordinator go on alone when their quorum is lost for good, or has only an outdated log. Changes that
    only the others had are lost."""

    gone: list[StrictStr] = Field(
        default=[],
        max_length=16,
        description="Ids of the coordinators that are lost for good. Their data directories must never be used again.",
    )
    dry_run: StrictBool = Field(
        default=False, description="Change nothing; say what would happen and what may be lost."
    )
    confirm: StrictStr = Field(
        default="",
        max_length=ID_CHARS_MAX,
        description="Id of the coordinator that goes on, as a dry run names it. Not needed for a dry run.",
    )


class ReplaceCoordinatorRequest(Request):
    """Removes one coordinator that is lost for good while the others have a quorum."""

    node_id: StrictStr = Field(
        min_length=1, max_length=ID_CHARS_MAX, description="The coordinator whose data directory is lost for good."
    )
    dry_run: StrictBool = Field(
        default=False, description="Change nothing; say what would happen, or why it would be refused."
    )


class CoordinatorHolding(Answer):
    """The state of one coordinator; its numbers are 0 if it did not answer, or is not part of a cluster yet."""

    node_id: str = Field(description="Its id.")
    state: str = Field(
        description="ANSWERS, SILENT, or UNREADABLE: something answers at its address, but not as this coordinator in "
        "this release."
    )
    last_term: int = Field(description="Term of the last entry of its log.")
    last_index: int = Field(description="Index of the last entry of its log.")
    applied_index: int = Field(description="Index of the last entry that it has applied.")
    map_version: int = Field(description="Version of its map.")
    leader_id: str | None = Field(description="Id of the leader that it knows; null if it knows none.")


class CoordinatorRecovery(Answer):
    """The coordinator that goes on alone, or why none can."""

    message: str = Field(description="What happens now, in a sentence; empty if the order is refused.")
    dry_run: bool = Field(description="True if nothing was changed.")
    refused: str = Field(description="In a dry run: why the order would be refused; empty if it would be carried out.")
    node_id: str = Field(description="The coordinator that goes on alone; empty if the order is refused.")
    map_version: int = Field(
        description="Version of its map, after the recovery if there was one; 0 if the order is refused."
    )
    seen_map_version: int = Field(
        description="The newest map version that the coordinators and storage nodes that answer have seen."
    )
    voters: list[str] = Field(description="Ids of the voters before the order, according to the most complete log.")
    coordinators: list[CoordinatorHolding] = Field(description="All coordinators before the order.")


class CoordinatorReplacement(Answer):
    """Whether a lost coordinator is removed, or why it cannot be."""

    message: str = Field(description="What happens now, in a sentence; empty if the order is refused.")
    dry_run: bool = Field(description="True if nothing was changed.")
    refused: str = Field(description="In a dry run: why the order would be refused; empty if it would be carried out.")
    node_id: str = Field(description="The coordinator that the order names.")
    leader_id: str = Field(description="The leader, which carries out the order; empty if no leader is known.")
    voters: list[str] = Field(description="Ids of the voters before the order.")
    coordinators: list[CoordinatorHolding] = Field(description="All coordinators before the order.")
