"""The JSON of the coordinators' roster."""

from __future__ import annotations

from typing import Literal

from pydantic import Field, StrictStr

from flotta_admin.models.base import Answer, Request

MemberState = Literal["MEMBER", "JOINING", "LEAVING"]


class RosterMember(Answer):
    """A coordinator."""

    node_id: str = Field(description="The coordinator's name.")
    address: str = Field(description="host:port of its gRPC port.")
    state: MemberState = Field(description="MEMBER; JOINING or LEAVING during a change.")
    votes: bool = Field(description="Whether it counts towards the quorum, even if it is down.")


class Roster(Answer):
    """The coordinators of the cluster."""

    version: int = Field(description="Increases when a change begins or ends; 0 before the first change.")
    leader_id: str = Field(description="The coordinator leader.")
    coordinators: list[RosterMember] = Field(description="All coordinators, including those that join or leave.")
    changing: bool = Field(description="Whether a change is in progress.")
    waiting_for: str = Field(description="Why the change is waiting; empty if it is not.")


class ChangeRosterRequest(Request):
    """The result must have 1, 3 or 5 coordinators."""

    add: dict[StrictStr, StrictStr] = Field(
        default={}, description="host:port of each new coordinator, by name. For a member, this sets its address."
    )
    remove: list[StrictStr] = Field(default=[], description="Names of the coordinators to remove, running or lost.")
