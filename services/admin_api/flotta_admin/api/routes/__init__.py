"""The HTTP routes: a module for each subject, whose `router` makes them over a `Context`."""

from __future__ import annotations

from typing import Annotated, Any

from fastapi import Path
from pydantic import BaseModel

from flotta_admin.models.errors import ErrorBody, GuardBody

NodeIdPath = Annotated[str, Path(description="The node's id.")]
ShardIdPath = Annotated[
    str, Path(description="The shard's id: shard-<index> for the table default, otherwise as the table lists it.")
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


_TOO_MANY = error_response("The caller's address sent too many wrong keys, or (as text) too many requests.")
_TOO_MANY["content"]["text/plain"] = {}
GUARDED: Responses = {
    401: error_response("The admin key, or the token, is missing or wrong.", GuardBody),
    403: error_response("The caller's address is not on the allowlist, or its credential lacks the right.", GuardBody),
    429: _TOO_MANY,
    503: error_response("This service has not received the credentials yet."),
}
COORDINATOR: Responses = {
    502: error_response("The coordinators refuse this service's internal token."),
    503: error_response("No coordinator leads, or a node did not answer. Repeat the request: a part may be done."),
    504: error_response("No answer in time; the change may have happened."),
}
BAD_REQUEST: Responses = {400: error_response("The request is wrong; the message names the field.")}
UNKNOWN: Responses = {404: error_response("There is no such node, shard or table.")}
CONFLICT: Responses = {
    409: error_response("The request contradicts what exists; nothing was changed."),
    412: error_response("The cluster is not in the state that this needs; nothing was changed."),
}
