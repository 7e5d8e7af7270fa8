"""The JSON of mirrors: tables that follow tables of another cluster."""

from __future__ import annotations

from typing import Literal

from pydantic import Field, StrictBool, StrictStr

from flotta_admin.models.base import Answer, MapVersionNumber, Request


class Mirror(Answer):
    """A mirror, or a table of the source that is not mirrored. A field is null if it is not reported or does not
    apply."""

    name: str = Field(description="The table's name.")
    table_id: str | None = Field(description="The table's id here; null if it is not mirrored.")
    source: str | None = Field(description="Addresses of the source's gateways.")
    cluster_id: str | None = Field(description="ID of the source's cluster.")
    whole: bool | None = Field(description="Whether its gateway knows that all rows were copied.")
    rows: int | None = Field(description="Rows of this copy that its gateway has copied since the gateway's start.")
    lag_changes: int | None = Field(description="Changes that are at the source and not here yet.")
    lag_ms: int | None = Field(
        description="Replication lag: how long this cluster may have been missing a change, in ms."
    )
    problem: str | None = Field(description="Why it has stalled or is not mirrored.")
    promotion: str | None = Field(description="The progress of its promotion; null if there is none.")
    only_unsafe: bool = Field(
        description="Whether it can only be promoted with `unsafe`: the source was dropped, or may lack rows it had."
    )
    silent_ms: int | None = Field(description="Time since its gateway last heard from the source, or since it started.")
    newest_change_age_ms: int | None = Field(description="Age of the newest change that was copied, in ms.")
    rejoin_cluster_id: str | None = Field(
        description="ID of the cluster whose rows would replace the table's if it rejoined; null if it cannot rejoin."
    )


class PromoteRequest(Request):
    """Promotes a mirror to an ordinary table."""

    name: StrictStr = Field(description="The mirror's name.")
    unsafe: StrictBool = Field(
        default=False,
        description="Do not wait for the source, because it is lost: changes that are not here yet are lost, too.",
    )


class CancelRequest(Request):
    """Cancels the planned promotion of a mirror."""

    name: StrictStr = Field(description="The mirror's name.")


class CopyRequest(Request):
    """Recopies a mirror from scratch."""

    name: StrictStr = Field(description="The mirror's name.")


class RejoinRequest(Request):
    """Turns a non-empty table into a mirror. Rows that only this cluster has are lost."""

    name: StrictStr = Field(description="The table's name.")
    cluster_id: StrictStr = Field(description="Its `rejoin_cluster_id`, to confirm whose rows replace the table's.")


class KeptTable(Answer):
    """A read-only table with rows that a mirror has removed."""

    name: str = Field(description="The name under which it can be read.")
    table_id: str = Field(description="Its id.")
    mirror: str = Field(description="The name of the mirror that had the rows.")
    reason: Literal["dropped", "replaced", "copied"] = Field(
        description="`dropped`: the source dropped the table. `replaced`: another table took its name there. "
        "`copied`: the mirror was copied again, and only rows that differed were kept."
    )
    whole: bool = Field(description="It is known to have all rows that the source's table had.")
    since_ms: int = Field(description="When it was first kept, in Unix ms.")
    until_ms: int = Field(description="When it will be dropped, in Unix ms.")


class RestoreKeptRequest(Request):
    """Turns a kept table into an ordinary table."""

    name: StrictStr = Field(description="The kept table's name.")
    new_name: StrictStr | None = Field(default=None, description="The name that it gets; null: that of its mirror.")


class MirrorChanged(Answer):
    """The result of a mirror request. Gateways do the work; `GET /admin/mirrors` reports their progress."""

    name: str = Field(description="Its name.")
    message: str = Field(description="What happens next.")
    map_version: MapVersionNumber
    read_only: bool = Field(
        description="Whether an operator made it read-only, so that it refuses writes as a table, too."
    )
    silent_ms: int | None = Field(
        default=None,
        description="For an unsafe promotion: how long the source had been silent, in ms; null if that is unknown.",
    )
