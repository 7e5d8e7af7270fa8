"""The HTTP routes: a module for each subject, whose `router` builds them from a `Context`."""

from __future__ import annotations

from typing import Annotated, Any

from fastapi import Path
from pydantic import BaseModel

from flotta_admin.models.errors import ErrorBody, GuardBody

NodeIdPath = Annotated[str, Path(description="The node ID.")]
ShardIdPath = Annotated[
    str, Path(description="The shard ID: shard-<index> in the default table, otherwise as listed by its table.")
]
TablePath = Annotated[str, Path(min_length=1, max_length=255, description="The table's name, percent-encoded.")]

OPERATION_HEADER = "X-Operation-Id"

Responses = dict[int | str, dict[str, Any]]


def error_response(description: str, body: type[BaseModel] = ErrorBody) -> dict[str, Any]:
    """An error status for the OpenAPI description, which `app.py` gives the schema of `body`.

    FastAPI's own `"model": body` makes a validator for each status of each route, which doubles the CPU time of a
    start.
    """
    schema = {"$ref": f"#/components/schemas/{body.__name__}"}
    return {"description": description, "content": {"application/json": {"schema": schema}}}


_TOO_MANY = error_response(
    "Too many failed authentication attempts from this address, or (plain text) rate limit exceeded."
)
_TOO_MANY["content"]["text/plain"] = {}
GUARDED: Responses = {
    401: error_response("The admin key or token is missing or invalid.", GuardBody),
    403: error_response("The caller's address is not on the allowlist, or its credential lacks permission.", GuardBody),
    429: _TOO_MANY,
    503: error_response("This service has not received the credentials yet."),
}
COORDINATOR: Responses = {
    502: error_response("The coordinators rejected this service's internal token."),
    503: error_response(
        "The coordinators have no leader, or a node did not respond. The request may be partly applied; retry it."
    ),
    504: error_response("Timed out; the change may have been applied."),
}
BAD_REQUEST: Responses = {400: error_response("Invalid request; the message names the field.")}
UNKNOWN: Responses = {404: error_response("Node, shard or table not found.")}
CONFLICT: Responses = {
    409: error_response("The request conflicts with the current state; nothing was changed."),
    412: error_response("The cluster is not in the required state; nothing was changed."),
}
REFUSALS: Responses = {**BAD_REQUEST, **UNKNOWN, **CONFLICT}
