"""Base models of the admin API's JSON, and types that several subjects use.

Names and types are KvDB's: snake_case, and nulls are written out. Responses that also exist in KvDB have exactly KvDB's
fields; only `notices`, `problems` and `notes` are added, and left out while they are empty.

Requests refuse unknown fields. A program can send back a node, or the configuration, as it has read it: these two
requests accept and ignore the fields that a caller cannot set, such as a node's `status`. Other requests refuse such
fields. For example, a request that changes a table takes only the options that it can change.
"""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import BaseModel, ConfigDict, Field, StrictInt

INT32_MAX = 2**31 - 1
ID_CHARS_MAX = 128
CountOfShards = Annotated[StrictInt, Field(ge=1, le=INT32_MAX)]
MapVersionNumber = Annotated[int, Field(description="Version of the map; increases monotonically.")]
Epoch = Annotated[int, Field(description="Increases when the shard's replicas change, and when it splits or merges.")]
Replicas = Annotated[list[str], Field(description="IDs of the nodes that hold a replica.")]
Leader = Annotated[str, Field(description="ID of the last known leader; empty if none is known, or without a quorum.")]
ConfigState = Annotated[
    Literal["STABLE", "MOVING", "CONFIG_STATE_UNSPECIFIED"],
    Field(
        description="MOVING while replicas are being changed; otherwise STABLE, or CONFIG_STATE_UNSPECIFIED if the "
        "shard lost its quorum."
    ),
]


class Answer(BaseModel):
    """Base of the answers. Those with the fields of a message from the coordinators are made by `model_validate`."""

    model_config = ConfigDict(frozen=True, from_attributes=True)


class Request(BaseModel):
    """Base of the requests: an unknown field is an error. Give fields strict types, such as `StrictInt`: pydantic would
    take the text "8" for the number 8."""

    model_config = ConfigDict(frozen=True, extra="forbid")
