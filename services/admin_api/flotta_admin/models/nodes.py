"""The JSON of storage nodes."""

from __future__ import annotations

from typing import Any, Literal, Self

from flotta_runtime.config.addresses import check_address, check_id
from pydantic import Field, StrictStr, model_validator

from flotta_admin.models.base import ID_CHARS_MAX, Answer, Request

NodeStatusName = Literal["ALIVE", "SUSPECT", "DEAD", "NODE_STATUS_UNSPECIFIED"]


class Notice(Answer):
    """A warning about a node, raised by the node itself or by the coordinator leader."""

    kind: str = Field(description="Machine-readable kind: clock-out-of-bounds, marks-passed, …")
    text: str = Field(description="A description and the recommended action.")


class Node(Answer):
    """A storage node."""

    node_id: str = Field(description="The node's name.")
    address: str = Field(description="host:port of its gRPC port.")
    zone: str = Field(description="Failure zone; empty when none was given.")
    rack: str = Field(description="Rack; always empty, kept for KvDB's clients.")
    status: NodeStatusName = Field(description="ALIVE, SUSPECT or DEAD, from its heartbeats or set by an operator.")
    last_heartbeat_ms: int = Field(
        description="Time of its last heartbeat, in ms since the epoch; 0 if it has never run. If the coordinator "
        "leader has not received one, the last change of the node's record."
    )
    capacity_hints: dict[str, str] = Field(description="Free-form hints; empty, kept for KvDB's clients.")
    notices: list[Notice] = Field(
        default=[],
        exclude_if=lambda notices: not notices,
        description="Warnings about the node; omitted if there are none. The node's own reports appear only while it "
        "is ALIVE. Those from the coordinators, such as copy-refused, appear in any status.",
    )


class RegisterNodeRequest(Request):
    """Registers a node. The node becomes ALIVE, even if an operator has set its status to DEAD. A node that has joined
    the cluster keeps the address that it reported itself."""

    node_id: StrictStr = Field(description="The node's name: letters, digits, '.', '_' or '-'.")
    address: StrictStr = Field(description="host:port of its gRPC port.")
    zone: StrictStr | None = Field(default="", max_length=ID_CHARS_MAX, description="Failure zone; optional.")
    rack: Any = Field(default=None, description="Accepted and ignored.")
    status: Any = Field(default=None, description="Accepted and ignored; heartbeats decide.")
    last_heartbeat_ms: Any = Field(default=None, description="Accepted and ignored.")
    capacity_hints: Any = Field(default=None, description="Accepted and ignored.")
    notices: Any = Field(default=None, description="Accepted and ignored.")

    @model_validator(mode="after")
    def _well_formed(self) -> Self:
        for name, check in (("node_id", check_id), ("address", check_address)):
            try:
                check(getattr(self, name))
            except ValueError as error:
                raise ValueError(f"{name}: {error}") from error
        return self


class NodeHealth(Answer):
    """The result of a ping."""

    status: Literal["UP", "DOWN"] = Field(description="UP if this node responded.")
    message: str = Field(description="Its response, or why it is DOWN.")
    timestamp_ms: int = Field(description="Time of the ping, in ms since the epoch.")
