"""The JSON of errors."""

from __future__ import annotations

from typing import Literal

from pydantic import Field

from flotta_admin.models.base import Answer


class ErrorBody(Answer):
    """The body of every error but 401 and 403, and the 429 of a rate limit, which is a text."""

    error: str = Field(description="Kind of error: INVALID_ARGUMENT, NOT_FOUND, UNAVAILABLE, …")
    message: str = Field(description="One sentence that names the field and the limit.")
    code: str = Field(description="The HTTP status, as a string.")
    timestamp_ms: int = Field(description="Time of the error, in ms since the epoch.")
    shard_id: str | None = Field(default=None, description="The shard that it is about, if any.")
    leader_hint: str | None = Field(default=None, description="host:port of the leader, if the error names one.")
    new_node_hint: str | None = Field(
        default=None, description="host:port of the shard's node, if the error names one."
    )


class GuardBody(Answer):
    """The body of 401 and 403."""

    error: Literal[
        "invalid_api_key",
        "ip_not_allowed",
        "credential_lacks_read_on_the_cluster",
        "credential_lacks_admin_on_the_cluster",
    ] = Field(description="The check that refused the request.")
    path: str = Field(description="The path of the request.")
