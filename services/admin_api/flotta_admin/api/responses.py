"""JSON responses of the app. Each error gets KvDB's error body; `guard.py` gives most of its refusals other bodies.
Each bad input gets a 4xx that names the field."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from fastapi import FastAPI, Request
from fastapi.exceptions import RequestValidationError
from flotta_cluster.error_info import NO_INFO, Effect
from flotta_cluster.errors import (
    PreconditionFailed,
    ServiceError,
    Timeout,
    Unavailable,
)
from flotta_runtime.clock import SYSTEM_CLOCK
from starlette.exceptions import HTTPException
from starlette.responses import JSONResponse, Response
from starlette.routing import Match

from flotta_admin.api.json_body import DEPTH_MAX
from flotta_admin.models.errors import ErrorBody, explain

_METHODS = ("DELETE", "GET", "HEAD", "OPTIONS", "PATCH", "POST", "PUT")
_READS = ("GET", "HEAD")
_NAMES = {400: "INVALID_ARGUMENT", 404: "NOT_FOUND", 405: "METHOD_NOT_ALLOWED", 413: "PAYLOAD_TOO_LARGE"}


class PrettyJson(JSONResponse):
    """Pretty-printed JSON, as KvDB sends it: people read it with curl."""

    def render(self, content: Any) -> bytes:
        return (json.dumps(content, ensure_ascii=False, allow_nan=False, indent=2) + "\n").encode("utf-8")


class ShardInitTooEarly(PreconditionFailed):
    """A PreconditionFailed with status 409. KvDB's scripts expect only that or success from a shard-init."""

    http_status = 409


def error_answer(
    error: str,
    message: str,
    status: int,
    headers: Mapping[str, str] | None = None,
    hints: ServiceError | None = None,
    *,
    is_read: bool = False,
    **more: str,
) -> Response:
    """An answer with `ErrorBody`, the fields of `hints` that it has, and `more` fields."""
    info = NO_INFO if hints is None else hints.info
    body = ErrorBody(
        error=error,
        message=message,
        reason=info.reason or None,
        field=info.field or None,
        effect=Effect.NONE if is_read else _effect_of_change(status, hints),
        code=str(status),
        timestamp_ms=SYSTEM_CLOCK.wall_ms(),
        **{name: getattr(hints, name, None) for name in ("shard_id", "leader_hint", "new_node_hint")},
    )
    return PrettyJson(body.model_dump() | more, status, headers)


def _effect_of_change(status: int, error: ServiceError | None) -> Effect:
    """A change has several steps, and any of them may be the one that found a process unavailable."""
    if error is not None and error.effect is not Effect.NONE:
        return error.effect
    return Effect.UNKNOWN if status >= 500 else Effect.NONE


def _body_name(request: Request) -> str:
    """The name of the body's parameter in the route: `body`, or the name of the list."""
    dependant = getattr(request.scope.get("route"), "dependant", None)
    return dependant.body_params[0].name if dependant is not None and dependant.body_params else "body"


def _allowed_methods(request: Request) -> str:
    """All methods of the path. Starlette itself would name only those of the first route that matches."""
    methods = [
        method
        for method in _METHODS
        if any(route.matches({**request.scope, "method": method})[0] is Match.FULL for route in request.app.routes)
    ]
    return ", ".join(methods)


def install(app: FastAPI) -> None:

    @app.exception_handler(ServiceError)
    async def on_flotta_error(request: Request, error: ServiceError) -> Response:
        if isinstance(error, Timeout) and request.method in _READS:
            # A read changes nothing, so it can be repeated whatever happened to it.
            error = Unavailable(f"the request timed out; retry it: {error.message}", shard_id=error.shard_id)
        headers = {"Retry-After": str(-(-error.retry_after_ms // 1000))} if error.retry_after_ms else None
        return error_answer(
            error.name, error.message, error.http_status, headers, error, is_read=request.method in _READS
        )

    @app.exception_handler(RequestValidationError)
    async def on_bad_request(request: Request, error: RequestValidationError) -> Response:
        kind = request.headers.get("content-type", "application/json").partition(";")[0].strip().lower()
        if isinstance(error.body, bytes) and not kind.endswith("json"):
            text = f"body: unsupported Content-Type {kind[:64]!r}; send JSON with Content-Type: application/json"
            return error_answer("UNSUPPORTED_MEDIA_TYPE", text, 415)
        return error_answer("INVALID_ARGUMENT", explain(error.errors(), _body_name(request)), 400)

    @app.exception_handler(HTTPException)
    async def on_http_error(request: Request, error: HTTPException) -> Response:
        text = {
            400: f"body: not valid JSON, or nested more than {DEPTH_MAX} levels deep",
            404: f"there is no route {request.url.path}; /docs lists all routes",
            405: f"{request.url.path} does not support {request.method}; the Allow header lists the supported methods",
            413: "body: exceeds the limit of 1048576 bytes",
        }.get(error.status_code, str(error.detail))
        headers = {"Allow": _allowed_methods(request)} if error.status_code == 405 else error.headers
        return error_answer(_NAMES.get(error.status_code, "ERROR"), text, error.status_code, headers)

    @app.exception_handler(Exception)
    async def on_unexpected(request: Request, error: Exception) -> Response:
        text = "unexpected error; search the admin service's log for this response's X-Correlation-ID"
        return error_answer("INTERNAL_ERROR", text, 500, is_read=request.method in _READS)
