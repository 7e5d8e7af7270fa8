"""The JSON of the machines that `flotta server` runs."""

from __future__ import annotations

from pydantic import Field

from flotta_admin.models.base import Answer


class Machine(Answer):
    """A machine that runs `flotta server`."""

    name: str = Field(description="Its name, which is never reused.")
    host: str = Field(description="The host at which other machines reach it.")
    state: str = Field(description="ACTIVE; STANDBY until there are three machines; RETIRING or RETIRED.")
    alive: bool = Field(description="Whether its storage node is on the map, and not DEAD.")
    coordinator: bool = Field(description="Whether its coordinator is in the roster.")
    replicas: int = Field(description="The number of replicas that it holds.")
    waiting_for: str = Field(description="Why it is still RETIRING; empty in other states.")


class Machines(Answer):
    """The machines of the cluster."""

    machines: list[Machine] = Field(description="In the order in which they joined, including retired ones.")
