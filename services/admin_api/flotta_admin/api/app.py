"""The FastAPI application: routes, error bodies and the OpenAPI description.

An error has the JSON body `ErrorBody`, and 401 and 403 have `GuardBody`. The 429 of `rate_limit_per_minute` is a text,
and the 503 of a health check has the same fields as its 200.
"""

from __future__ import annotations

from typing import Any

from fastapi import Depends, FastAPI, Request
from fastapi.openapi.models import Schema
from fastapi.openapi.utils import get_openapi
from fastapi.security import APIKeyHeader
from flotta_runtime.release import release
from starlette.responses import RedirectResponse, Response

from flotta_admin import console_paths
from flotta_admin.api import docs_page, responses
from flotta_admin.api.json_body import check_json_body
from flotta_admin.api.responses import PrettyJson
from flotta_admin.api.routes import (
    GUARDED,
    actuator,
    archive,
    backups,
    cluster,
    credentials,
    machines,
    mirrors,
    nodes,
    operations,
    queues,
    roster,
    shards,
    sizes,
    tables,
    upgrades,
)
from flotta_admin.api.routes import console as console_codes
from flotta_admin.context import Context
from flotta_admin.models.errors import ErrorBody, GuardBody
from flotta_admin.operations.sign_in_codes import SignInCodes

DESCRIPTION = """
Registers storage nodes, creates the shards, and shows and changes the shard map of a Flotta cluster.

Callers need the header `X-Admin-Api-Key`, or `Authorization: Bearer TOKEN` of a credential with a cluster
permission, and an address in `allowed_ips`. Health checks, metrics and this description need only the address.
Every response has an `X-Correlation-ID`: the caller's, or a new one.
Errors have the body `ErrorBody`, with three exceptions: 401 and 403 have `GuardBody`, the 429 of
`rate_limit_per_minute` is plain text, and the 503 of a health check has the same fields as its 200.
A 4xx response means that nothing was changed.
"""


def make_app(context: Context, codes: SignInCodes) -> FastAPI:
    """The application over `context`. It lets everybody in: the caller must wrap a `guard.Guard` around it, which
    checks keys and addresses."""
    app = FastAPI(
        title="Flotta admin API",
        version=release(),
        description=DESCRIPTION,
        default_response_class=PrettyJson,
        redirect_slashes=False,
        strict_content_type=False,  # a body without a Content-Type is taken for JSON
        docs_url=None,  # `docs_page.py` has its own
        redoc_url=None,
        separate_input_output_schemas=False,
    )
    responses.install(app)
    # `guard.Guard` checks the key. It is declared here only for the description and its "Authorize" button.
    key = Depends(APIKeyHeader(name="X-Admin-Api-Key", auto_error=False, description="The admin API key."))
    topology = cluster, roster, machines, upgrades, nodes, shards
    for subject in (*topology, tables, sizes, queues, mirrors, credentials, operations, backups, archive):
        app.include_router(subject.router(context), dependencies=[key, Depends(check_json_body)], responses=GUARDED)
    app.include_router(console_codes.router(codes), dependencies=[key], responses=GUARDED)
    app.include_router(actuator.router(context))
    app.include_router(docs_page.router(app.title))

    @app.get("/", include_in_schema=False)
    async def to_the_console(request: Request) -> Response:
        """A request for `root_path` may lack the slash at its end. The browser then starts from the folder above."""
        last = request.scope["raw_path"].decode("latin-1").rpartition("/")[2]
        return RedirectResponse(f"{last}{console_paths.PATH}/".lstrip("/"))

    @app.get(console_paths.PATH, include_in_schema=False)
    async def into_the_console() -> Response:
        return RedirectResponse(f"{console_paths.PATH[1:]}/")

    app.openapi = lambda: _describe(app)  # type: ignore[method-assign]
    return app


def _describe(app: FastAPI) -> dict[str, Any]:
    """The OpenAPI description without the 422 that FastAPI adds: here a bad request gets a 400, 413 or 415."""
    if app.openapi_schema is None:
        schema = get_openapi(title=app.title, version=app.version, description=app.description, routes=app.routes)
        schema["servers"] = [{"url": "."}]  # relative to the description, so that it works behind a proxy's path
        for operations in schema["paths"].values():
            for operation in operations.values():
                operation["responses"].pop("422", None)
        schemas = schema["components"]["schemas"]
        for name in ("HTTPValidationError", "ValidationError"):
            schemas.pop(name, None)
        for body in (ErrorBody, GuardBody):  # `routes.error_response` names them
            described = Schema(**body.model_json_schema())
            schemas[body.__name__] = described.model_dump(mode="json", by_alias=True, exclude_none=True)
        schema["components"]["schemas"] = dict(sorted(schemas.items()))
        app.openapi_schema = schema
    return app.openapi_schema
