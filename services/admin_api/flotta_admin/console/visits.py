"""Inputs of the console's routes: the shared context, and the request of a signed-in viewer."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Annotated, Any

from fastapi import Depends
from flotta_cluster.errors import PermissionDenied
from flotta_proto.flotta.cluster_pb2 import ExplainShardResponse
from flotta_runtime.security.requested_by import REQUESTED_BY
from starlette.requests import Request
from starlette.responses import Response

from flotta_admin.callers import RefusedCaller
from flotta_admin.cluster.answer_cache import AnswerCache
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
class ConsoleContext:
    """The objects that all console routes share.

    `context`: the parts of the admin service that its HTTP routes use, too. `answers`: of processes, for all
    pages.
    """

    context: Context
    pages: Pages
    sessions: Sessions
    answers: AnswerCache

    async def explain(self, shard_id: str) -> ExplainShardResponse | str:
        return await self.answers.get(f"why {shard_id}", lambda: self.context.coordinators.explain(shard_id))

    async def write_denial(self, viewer: Viewer, table: str) -> PermissionDenied | None:
        """The error that the viewer's writes to this table would get for lack of permission. Pages use it to offer only
        what works. It may be a moment old, so only gateways decide about a submission."""
        record = (await self.context.known_map.latest()).view.tables_by_name.get(table)
        reason = "" if record is None else self.sessions.why_no_write(viewer, record.table_id, table)
        return PermissionDenied(reason) if reason else None


@dataclass(frozen=True, slots=True)
class Visit:
    """A request of a signed-in viewer, and the ways to respond to it."""

    request: Request
    viewer: Viewer
    pages: Pages

    def show(self, template: str, status: int = 200, **content: Any) -> Response:
        return self.pages.show(self.request, self.viewer, template, status, **content)

    def show_form(self, template: str, problem: str, **content: Any) -> Response:
        """Render a form, with status 400 if it has a problem.

        `problem`: why the last submission failed; empty if there was none.
        """
        return self.show(template, 400 if problem else 200, problem=problem, **content)

    def redirect(self, page: str, notice: str = "") -> Response:
        return self.pages.redirect(self.request, page, notice)

    def confirm(
        self,
        *,
        title: str,
        effects: Sequence[str],
        button: str,
        back: str,
        fields: Mapping[str, str],
        action: str = "",
        name: str = "",
        problem: str = "",
    ) -> Response:
        """Ask for confirmation. `effects`: sentences that say what will happen. The `fields` are posted to `action`,
        by default this page. `name`: what the viewer must type, if something is lost."""
        action = action or self.request.scope["path"].rpartition("/")[2]
        content = {"title": title, "effects": effects, "button": button, "action": action, "back": back, "name": name}
        return self.show_form("confirm.html", problem, **content, fields=fields)


async def require_sign_in(request: Request) -> Visit:
    parts: ConsoleContext = request.app.state.parts
    viewer = await parts.sessions.find(request)
    if viewer is None:
        raise SignInNeeded
    if isinstance(viewer, RefusedCaller):
        raise SignInNeeded(reason_of(viewer), viewer.status)
    request.scope["flotta.by"] = viewer.name
    REQUESTED_BY.set(viewer.name)
    return Visit(request, viewer, parts.pages)


async def _require_read(request: Request) -> Visit:
    visit = await require_sign_in(request)
    if not (viewer := visit.viewer).may_see:
        raise PermissionDenied(
            f"{viewer.name} lacks read permission on the cluster; only Keys and Queues are available"
        )
    return visit


async def _require_admin(request: Request) -> Visit:
    visit = await _require_read(request)
    if not visit.viewer.may_act:
        raise PermissionDenied(f"{visit.viewer.name} lacks admin permission on the cluster; nothing was changed")
    return visit


SignedIn = Annotated[Visit, Depends(require_sign_in)]
"""A route with such a parameter is for everybody who has signed in."""
MayRead = Annotated[Visit, Depends(_require_read)]
"""… for those who may see the cluster."""
MayAdminister = Annotated[Visit, Depends(_require_admin)]
"""… for those who may change it."""


def reason_of(refusal: RefusedCaller) -> str:
    """Why sign-in was refused, in a sentence."""
    return {
        "invalid_api_key": "Invalid admin key or token. The token may have been revoked.",
        "too_many_wrong_api_keys": "Too many failed attempts from this address. Try again in a second.",
        "credentials_not_known_yet": "This service has not loaded the credentials yet. Try again in a second.",
        "session_not_known": "No coordinator is responding, so your session cannot be verified. Sign in again.",
        "token_too_long": f"This token is too long for a browser cookie (at most {TOKEN_CHARS_MAX:,} characters). Use "
        "another token or the command line.",
    }[refusal.error]


async def form_of(request: Request) -> dict[str, str]:
    """The text fields of a form."""
    async with request.form(max_fields=100, max_files=0) as form:
        return {name: value for name, value in form.items() if isinstance(value, str)}
