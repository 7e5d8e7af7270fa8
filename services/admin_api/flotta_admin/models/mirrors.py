"""The JSON of mirrors: tables that follow tables of another cluster."""

from __future__ import annotations

from pydantic import Field, StrictBool, StrictStr

from flotta_admin.models.base import Answer, MapVersionNumber, Request


class Mirror(Answer):
    """A mirror, or a table of the source that is not mirrored. A field is null if nobody tells it, or if
    there is nothing to tell."""

    name: str = Field(description="The table's name.")
    table_id: str | None = Field(description="The table's id here; null if it is not mirrored.")
    source: str | None = Field(description="Addresses of the source's gateways.")
    cluster_id: str | None = Field(description="Id of the source's cluster.")
    whole: bool | None = Field(description="Whether its gateway knows that all rows were copied.")
    rows: int | None = Field(description="Rows of this copy that its gateway has copied since the gateway's start.")
    lag_changes: int | None = Field(description="Changes that are at the source and not here yet.")
    lag_ms: int | None = Field(description="How long this cluster may have lacked a change, in ms.")
    problem: str | None = Field(description="Why it has stood still for some time, or is not mirrored.")
    promotion: str | None = Field(description="How far its promotion is; null if there is none.")
    only_unsafe: bool = Field(
        description="Whether it can only be promoted with `unsafe`: the source was dropped, or may lack rows it had."
    )
    silent_ms: int | None = Field(description="Since its gateway last heard from the source, or since it started.")
    newest_change_age_ms: int | None = Field(description="Age of the newest change that was copied, in ms.")
    rejoin_cluster_id: str | None = Field(
        description="Id of the cluster whose rows would replace the table's if it rejoined; null if it cannot rejoin."
    )


class PromoteRequest(Request):
    """Makes an ordinary table of a mirror."""

    name: StrictStr = Field(description="The mirror's name.")
    unsafe: StrictBool = Field(
        default=False,
        description="Do not wait for the source, because it is lost: changes that are not here yet are lost, too.",
    )


class CancelRequest(Request):
    """Ends the planned promotion of a mirror."""

    name: StrictStr = Field(description="The mirror's name.")


class CopyRequest(Request):
    """Copies a mirror anew."""

    name: StrictStr = Field(description="The mirror's name.")


class RejoinRequest(Request):
    """Makes a mirror of a table that has rows. Rows that only this cluster has are lost."""

    name: StrictStr = Field(description="The table's name.")
    cluster_id: StrictStr = Field(description="Its `rejoin_cluster_id`, to confirm whose rows replace the table's.")


class MirrorChanged(Answer):
    """The outcome of an order for a mirror. Gateways carry it out; `GET /admin/mirrors` tells how far they are."""

    name: str = Field(description="Its name.")
    message: str = Field(description="What happens now, in a sentence.")
    map_version: MapVersionNumber
    read_only: bool = Field(
        description="Whether an operator made it read-only, so that it refuses writes as a table, too."
    )
    silent_ms: int | None = Field(
        default=None,
        description="For an unsafe promotion: how long the source had been silent, in ms; null if that is unknown.",
    )
