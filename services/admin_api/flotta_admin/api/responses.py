"""Error answers of the app: each error gets KvDB's error body. `guard.py` gives most of its refusals other bodies. Each
bad input gets a 4xx that names the field."""

from __future__ import annotations

from collections.abc import Mapping

from fastapi import FastAPI, Request
from fastapi.exceptions import RequestValidationError
from flotta_cluster.errors import (
    PreconditionFailed,
    ServiceError,
    Timeout,
    Unavailable,
)
from flotta_runtime.clock import SYSTEM_CLOCK
from starlette.exceptions import HTTPException
from starlette.responses import Response
from starlette.routing import Match

from flotta_admin.json_response import PrettyJson
from flotta_admin.models.errors import ErrorBody

_METHODS = ("DELETE", "GET", "HEAD", "OPTIONS", "PATCH", "POST", "PUT")
_READS = ("GET", "HEAD")
_NAMES = {400: "INVALID_ARGUMENT", 404: "NOT_FOUND", 405: "METHOD_NOT_ALLOWED", 413: "PAYLOAD_TOO_LARGE"}


class ShardInitTooEarly(PreconditionFailed):
    """A PreconditionFailed with status 409. KvDB's scripts expect only that or success from a shard-init."""

    http_status = 409


def error_answer(
    error: str,
    message: str,
    status: int,
    headers: Mapping[str, str] | None = None,
    hints: ServiceError | None = None,
    **more: str,
) -> Response:
    """An answer with `ErrorBody`, the fields of `hints` that it has, and `more` fields."""
    body = ErrorBody(
        error=error,
        message=message,
        code=str(status),
        timestamp_ms=SYSTEM_CLOCK.wall_ms(),
        **{name: getattr(hints, name, None) for name in ("shard_id", "leader_hint", "new_node_hint")},
    )
    return PrettyJson(body.model_dump() | more, status, headers)


def explain(error: RequestValidationError, whole: str) -> str:
    """The first fault of a request as a sentence that begins with the field. `whole` is the name of the body itself,
    for bodies that are a list."""
    first = error.errors()[0]
    place, *path = first["loc"]
    problem = str(first["msg"]).removeprefix("Value error, ")
    if first["type"] == "json_invalid":
        return f"body: not valid JSON at character {path[0]}: {first['ctx']['error']}"
    if first["type"] == "value_error":
        return problem
    if place == "body" and (not path or isinstance(path[0], int)):
        name = f"{whole}[{path[0]}]" if path else whole
    else:
        name = ".".join(str(part) for part in path) if path else str(place)
    if first["type"] == "extra_forbidden":
        return f"{name}: unknown field; /docs lists the fields"
    if first["type"] == "missing":
        return f"{name}: the {'body' if not path else 'field'} is missing"
    shown = repr(first["input"])
    shown = shown if len(shown) <= 64 else shown[:64] + "…"
    return f"{name}: {problem[:1].lower()}{problem[1:]}, not {shown}"


def _body_name(request: Request) -> str:
    """The name of the body's parameter in the route: `body`, or the name of the list."""
    dependant = getattr(request.scope.get("route"), "dependant", None)
    return dependant.body_params[0].name if dependant is not None and dependant.body_params else "body"


def _allowed_methods(request: Request) -> str:
    """All methods of the path. Starlette itself would name only those of the first route that matches."""
    found = [
        method
        for method in _METHODS
        if any(route.matches({**request.scope, "method": method})[0] is Match.FULL for route in request.app.routes)
    ]
    return ", ".join(found)


def install(app: FastAPI) -> None:

    @app.exception_handler(ServiceError)
    async def on_flotta_error(request: Request, error: ServiceError) -> Response:
        if isinstance(error, Timeout) and request.method in _READS:
            # A read changes nothing, so it can be repeated whatever happened to it.
            error = Unavailable(f"no answer in time; repeat the request: {error.message}", shard_id=error.shard_id)
        headers = {"Retry-After": str(-(-error.retry_after_ms // 1000))} if error.retry_after_ms else None
        return error_answer(error.name, error.message, error.http_status, headers, error)

    @app.exception_handler(RequestValidationError)
    async def on_bad_request(request: Request, error: RequestValidationError) -> Response:
        kind = request.headers.get("content-type", "application/json").partition(";")[0].strip().lower()
        if isinstance(error.body, bytes) and not kind.endswith("json"):
            text = f"body: its Content-Type is {kind[:64]!r}; send JSON with Content-Type: application/json"
            return error_answer("UNSUPPORTED_MEDIA_TYPE", text, 415)
        return error_answer("INVALID_ARGUMENT", explain(error, _body_name(request)), 400)

    @app.exception_handler(HTTPException)
    async def on_http_error(request: Request, error: HTTPException) -> Response:
        text = {
            400: "body: it is not valid JSON",
            404: f"there is no route {request.url.path}; /docs lists all routes",
            405: f"{request.url.path} does not support {request.method}; the header Allow lists its methods",
            413: "body: it is larger than the limit of 1048576 bytes",
        }.get(error.status_code, str(error.detail))
        headers = {"Allow": _allowed_methods(request)} if error.status_code == 405 else error.headers
        return error_answer(_NAMES.get(error.status_code, "ERROR"), text, error.status_code, headers)

    @app.exception_handler(Exception)
    async def on_unexpected(request: Request, error: Exception) -> Response:
        text = "unexpected error; the admin service's log has it under this answer's X-Correlation-ID"
        return error_answer("INTERNAL_ERROR", text, 500)
