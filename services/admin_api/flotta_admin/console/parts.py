"""What the pages of the console are made with."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated

from fastapi import Depends
from flotta_cluster.errors import PermissionDenied
from flotta_runtime.security.requested_by import REQUESTED_BY
from starlette.requests import Request

from flotta_admin.callers import RefusedCaller
from flotta_admin.cluster.known_map import KnownMap
from flotta_admin.console.answers import AnswerCache
from flotta_admin.console.pages import Pages
from flotta_admin.console.sessions import TOKEN_CHARS_MAX, Sessions, Viewer
from flotta_admin.context import Context


class SignInNeeded(Exception):
    """The user is not signed in, or the token is no longer valid. `reason`: why, in a sentence; empty: not yet.
    `status`: 503 if the token cannot be checked now."""

    def __init__(self, reason: str = "", status: int = 401) -> None:
        super().__init__(reason)
        self.reason = reason
        self.status = status


@dataclass(frozen=True, slots=True)
class Parts:
    """`context`: the parts of the admin service that its HTTP routes use, too. `answers`: of processes, for all
    pages."""

    context: Context
    pages: Pages
    sessions: Sessions
    answers: AnswerCache

    async def known_map(self) -> KnownMap:
        """The map of all tables, with counts, for pages. It costs little, and there is one even while no coordinator
        answers. Give it to the template as `known`, and the page says how old it is."""
        return await self.context.known_map.look()

    async def signed_in(self, request: Request) -> Viewer:
        """The viewer of a page that anybody may see who has signed in."""
        found = await self.sessions.find(request)
        if found is None:
            raise SignInNeeded
        if isinstance(found, RefusedCaller):
            raise SignInNeeded(reason_of(found), found.status)
        request.scope["flotta.by"] = found.name
        REQUESTED_BY.set(found.name)
        return found

    async def sees(self, request: Request) -> Viewer:
        """The viewer of a page about the cluster."""
        viewer = await self.signed_in(request)
        if not viewer.may_see:
            raise PermissionDenied(
                f"{viewer.name} lacks read permission on the cluster; only the Keys page is available"
            )
        return viewer

    async def acts(self, request: Request) -> Viewer:
        """The viewer who changes the cluster."""
        viewer = await self.sees(request)
        if not viewer.may_act:
            raise PermissionDenied(f"{viewer.name} lacks admin permission on the cluster; nothing was changed")
        return viewer


def _parts(request: Request) -> Parts:
    found: Parts = request.app.state.parts
    return found


async def _signed_in(request: Request) -> Viewer:
    return await _parts(request).signed_in(request)


async def _sees(request: Request) -> Viewer:
    return await _parts(request).sees(request)


async def _acts(request: Request) -> Viewer:
    return await _parts(request).acts(request)


SignedIn = Annotated[Viewer, Depends(_signed_in)]
"""A route with such a parameter is for everybody who has signed in."""
Sees = Annotated[Viewer, Depends(_sees)]
"""… for those who may see the cluster."""
Acts = Annotated[Viewer, Depends(_acts)]
"""… for those who may change it."""


def reason_of(refusal: RefusedCaller) -> str:
    """Why sign-in was refused, in a sentence."""
    return {
        "invalid_api_key": "Invalid admin key or token. The token may have been revoked.",
        "too_many_wrong_api_keys": "Too many failed attempts from this address. Try again in a second.",
        "credentials_not_known_yet": "This service has not loaded the credentials yet. Try again in a second.",
        "token_too_long": f"This token is too long for a browser cookie (at most {TOKEN_CHARS_MAX:,} characters). Use "
        "another token or the command line.",
    }[refusal.error]


async def form_of(request: Request) -> dict[str, str]:
    """The text fields of a form."""
    async with request.form(max_fields=100, max_files=0) as form:
        return {name: value for name, value in form.items() if isinstance(value, str)}
