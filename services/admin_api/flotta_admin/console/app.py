"""The console's own application, which the admin service serves at `/console`."""

from __future__ import annotations

import mimetypes
from collections.abc import MutableMapping
from typing import Any, Final
from urllib.parse import quote, urlsplit

from fastapi import FastAPI
from fastapi.exceptions import RequestValidationError
from flotta_cluster.errors import ServiceError
from flotta_cluster.requests.request_limits import VALUE_BYTES_MAX
from flotta_runtime.web.server import AsgiApp, Receive, Scope, Send
from starlette.datastructures import MutableHeaders
from starlette.exceptions import HTTPException
from starlette.middleware.gzip import GZipMiddleware
from starlette.requests import Request
from starlette.responses import RedirectResponse, Response

from flotta_admin.callers import Callers, RefusedCaller
from flotta_admin.cluster.answer_cache import AnswerCache
from flotta_admin.console import sign_in
from flotta_admin.console.pages import STATIC, Pages, static
from flotta_admin.console.sessions import Sessions
from flotta_admin.console.submissions import idempotent_routes
from flotta_admin.console.views import (
    access,
    activity,
    backups,
    change_table,
    cluster,
    create_table,
    credential_changes,
    indexes,
    key_edits,
    keys,
    mirror_tables,
    node_actions,
    nodes,
    queue_actions,
    queues,
    restores,
    stats,
    tables,
)
from flotta_admin.console.visits import ConsoleContext, SignInNeeded
from flotta_admin.context import Context
from flotta_admin.models.errors import explain
from flotta_admin.operations.seals import Seals
from flotta_admin.operations.sign_in_codes import SignInCodes
from flotta_admin.operations.sign_outs import SignOuts

HEADERS: Final = {
    "content-security-policy": "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; "
    "connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    "referrer-policy": "same-origin",
    "x-content-type-options": "nosniff",
}
KEPT: Final = "public, max-age=31536000, immutable"
COMPRESSED_FROM: Final = 1_000  # bytes
VIEWS: Final = (
    cluster,
    stats,
    tables,
    create_table,
    change_table,
    mirror_tables,
    keys,
    key_edits,
    indexes,
    queues,
    queue_actions,
    backups,
    restores,
    access,
    credential_changes,
    nodes,
    node_actions,
    activity,
)
MEDIA_TYPES: Final = {name: mimetypes.guess_type(name)[0] or "text/plain" for name in STATIC}

OTHER_SITE: Final = (
    "The request was blocked by CSRF protection because the form came from another site. If it came from the "
    "console, a proxy is hiding the host name: make the proxy forward the Host header, or use HTTPS."
)
HTTP_ERRORS: Final = {
    404: "Page not found.",
    405: "This URL only accepts form submissions from the console. Go back to the overview and try again.",
    413: f"The form is too large, so nothing was changed. A value may not be larger than {VALUE_BYTES_MAX >> 20} MiB.",
}
UNEXPECTED: Final = "An unexpected error occurred. See the admin service's log for details."


def make_console(
    context: Context, callers: Callers, seals: Seals, codes: SignInCodes, answers: AnswerCache, sign_outs: SignOuts
) -> AsgiApp:
    app = FastAPI(openapi_url=None, docs_url=None, redoc_url=None, redirect_slashes=False)
    parts = ConsoleContext(context, Pages(seals, context.clock), Sessions(callers, seals, sign_outs), answers)
    app.state.parts = parts
    app.router.route_class = idempotent_routes(parts.sessions)
    sign_in.add_routes(app.router, parts, codes)
    for view in VIEWS:
        view.add_routes(app.router, parts)
    _install_errors(app, parts)

    @app.get("/static/{name}")
    async def file(name: str, v: str = "") -> Response:
        """Behind a proxy, a page of another release may ask for its file here. What it gets must not be kept."""
        if name not in STATIC:
            raise HTTPException(404)
        kept = KEPT if static(name).endswith(f"?v={v}") else "no-cache"
        return Response(STATIC[name], media_type=MEDIA_TYPES[name], headers={"cache-control": kept})

    app.add_middleware(GZipMiddleware, minimum_size=COMPRESSED_FROM)
    return _checked(app, parts)


def _checked(app: AsgiApp, parts: ConsoleContext) -> AsgiApp:
    """Wrap an app with CSRF protection, and add the security headers to every response."""

    async def served(scope: Scope, receive: Receive, send: Send) -> None:
        async def sending(message: MutableMapping[str, Any]) -> None:
            if message["type"] == "http.response.start":
                headers = MutableHeaders(scope=message)
                headers.update(HEADERS)
                headers.setdefault("cache-control", "no-store")  # or Back would show a page after the sign-out
            await send(message)

        request = Request(scope)
        if request.method in ("GET", "HEAD") or is_own_form(request):
            await app(scope, receive, sending)
        else:
            await parts.pages.show(request, None, "error.html", 403, text=OTHER_SITE)(scope, receive, sending)

    return served


def is_own_form(request: Request) -> bool:
    """The CSRF check: whether a form comes from this console. Browsers send `Sec-Fetch-Site` over TLS and to localhost.
    Without it, `Origin` must match `Host`, or `X-Forwarded-Host` behind a proxy."""
    if site := request.headers.get("sec-fetch-site"):
        return site == "same-origin"
    origin = urlsplit(request.headers.get("origin", "")).netloc
    asked = f"{request.headers.get('host', '')},{request.headers.get('x-forwarded-host', '')}"  # a name by each proxy
    return bool(origin) and origin in [name.strip() for name in asked.split(",")]


def _install_errors(app: FastAPI, parts: ConsoleContext) -> None:
    async def error_page(request: Request, text: str, status: int) -> Response:
        viewer_or_refusal = await parts.sessions.find(request)
        viewer = None if isinstance(viewer_or_refusal, RefusedCaller) else viewer_or_refusal
        return parts.pages.show(request, viewer, "error.html", status, text=text)

    @app.exception_handler(SignInNeeded)
    async def on_unauthenticated(request: Request, error: SignInNeeded) -> Response:
        if "hx-request" in request.headers:  # an auto-refresh: reload the page, which leads to the sign-in form
            is_out = error.status == 401  # otherwise the page stays as it is, and asks again
            return Response(status_code=error.status, headers={"hx-refresh": "true"} if is_out else None)
        if request.method != "GET":  # a form, whose page may be gone after the signing in
            problem = f"{error.reason or 'You are no longer signed in.'} Nothing was changed."
            return parts.pages.show(request, None, "sign_in.html", error.status, page=".", problem=problem)
        page = request.url.path.rpartition("/")[2] + (f"?{request.url.query}" if request.url.query else "")
        if error.reason:
            content = {"page": page or ".", "problem": error.reason}
            return parts.pages.show(request, None, "sign_in.html", error.status, **content)
        return RedirectResponse("sign-in" + (f"?to={quote(page)}" if page else ""), 303)

    @app.exception_handler(ServiceError)
    async def on_service_error(request: Request, error: ServiceError) -> Response:
        return await error_page(request, error.message, error.http_status)

    @app.exception_handler(RequestValidationError)
    async def on_bad_request(request: Request, error: RequestValidationError) -> Response:
        return await error_page(request, explain(error.errors(), "form"), 400)

    @app.exception_handler(HTTPException)
    async def on_http_error(request: Request, error: HTTPException) -> Response:
        return await error_page(request, HTTP_ERRORS.get(error.status_code, str(error.detail)), error.status_code)

    @app.exception_handler(Exception)
    async def on_unexpected(request: Request, error: Exception) -> Response:
        return await error_page(request, UNEXPECTED, 500)
