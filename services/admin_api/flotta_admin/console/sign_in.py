"""The sign-in and sign-out pages."""

from __future__ import annotations

from typing import Final

from fastapi import APIRouter
from flotta_cluster.errors import ServiceError
from flotta_cluster.permissions import Right
from starlette.requests import Request
from starlette.responses import Response

from flotta_admin.callers import THE_ADMIN_KEY, RefusedCaller
from flotta_admin.console.sessions import TOKEN_CHARS_MAX, Viewer
from flotta_admin.console.visits import ConsoleContext, form_of, reason_of
from flotta_admin.operations.sign_in_codes import SignInCodes

CODE_EXPIRED: Final = "This sign-in link has already been used or has expired. Run `flotta console` for a new one."
CODE_UNCHECKED: Final = (
    "No coordinator is responding, so this link cannot be verified. Run `flotta console` for a new one."
)
SIGN_OUT_UNCONFIRMED: Final = (
    "You are signed out, but the coordinators have not recorded it yet. Until they do, other admin services may accept "
    "a copy of this session's cookie."
)


def add_routes(routes: APIRouter, parts: ConsoleContext, codes: SignInCodes) -> None:
    def form(request: Request, page: str, problem: str = "", status: int = 200) -> Response:
        return parts.pages.show(request, None, "sign_in.html", status, page=page, problem=problem)

    @routes.get("/sign-in")
    async def ask(request: Request, code: str = "", to: str = ".") -> Response:
        if not code:
            parts.context.known_map.prepare()  # a large map is read while the user types the key
            return form(request, to)
        try:
            token = await codes.redeem(code)
        except ServiceError:
            return form(request, to, CODE_UNCHECKED, 503)
        if token is None:
            # The address may have been opened twice.
            if isinstance(await parts.sessions.find(request), Viewer):
                return parts.pages.redirect(request, _own_page(to))
            return form(request, to, CODE_EXPIRED, 401)
        if not token:
            return await begin(request, Viewer(THE_ADMIN_KEY.name, THE_ADMIN_KEY.cluster), to)
        return await begin(request, await parts.sessions.by_token(token), to)

    @routes.post("/sign-in")
    async def sign_in(request: Request) -> Response:
        given = await form_of(request)
        page = given.get("to", ".")
        secret = given.get("secret", "").strip()
        if not secret:
            return form(request, page, "Enter the admin key or a token.", 400)
        return await begin(request, await parts.sessions.check(request, secret), page)

    @routes.post("/sign-out")
    async def sign_out(request: Request) -> Response:
        is_confirmed = await parts.sessions.end(request)
        answer = parts.pages.redirect(request, "sign-in", "" if is_confirmed else SIGN_OUT_UNCONFIRMED)
        parts.sessions.delete_cookie(request, answer)
        return answer

    async def begin(request: Request, viewer: Viewer | RefusedCaller, page: str) -> Response:
        if isinstance(viewer, RefusedCaller):
            return form(request, page, reason_of(viewer), viewer.status)
        if len(viewer.token) > TOKEN_CHARS_MAX:
            return form(request, page, reason_of(RefusedCaller(400, "token_too_long")), 400)
        page = _own_page(page)
        is_open = viewer.cluster >= Right.READ or page.startswith(("key?", "keys?"))
        answer = parts.pages.redirect(request, page if is_open else "keys")
        await parts.sessions.start(request, answer, viewer)
        return answer


def _own_page(page: str) -> str:
    """The page if it is one of the console, otherwise the first page. A link from elsewhere may name any address."""
    name = page.partition("?")[0]
    return page if name and name.replace("-", "").isalpha() and page.isascii() and page.isprintable() else "."
