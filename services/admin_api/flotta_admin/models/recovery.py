"""The JSON of unsafe recovery: a shard that lost its quorum for good goes on from one replica."""

from __future__ import annotations

from pydantic import Field, StrictBool, StrictStr

from flotta_admin.models.base import ID_CHARS_MAX, Answer, Request
from flotta_admin.models.operations import Order


class RecoverRequest(Request):
    """Lets a shard that lost its quorum for good go on from one replica. Writes that only the others had are lost."""

    dry_run: StrictBool = Field(
        default=False, description="Change nothing; say what would happen and what may be lost."
    )
    confirm: StrictStr = Field(
        default="",
        max_length=ID_CHARS_MAX,
        description="The shard's id once more: acknowledged writes may be lost. Not needed for a dry run.",
    )


class Survivor(Answer):
    """A replica that answered."""

    node_id: str = Field(description="The node that holds it.")
    last_index: int = Field(description="Index of the last entry of its log.")
    applied_index: int = Field(description="Index of the last entry that it has applied.")


class Recovery(Order):
    """The replica from which the shard goes on."""

    dry_run: bool = Field(description="True if nothing was changed.")
    shard_id: str = Field(description="The shard.")
    node_id: str = Field(description="The node whose replica goes on.")
    last_index: int = Field(description="Index of the last entry of that replica's log; later writes are lost.")
    survivors: list[Survivor] = Field(description="All replicas that answered.")
