"""Console sessions. The browser keeps the sign-in key or token in an encrypted HttpOnly cookie. The token is checked
on every request, so revoking it ends the session. So is the session's id, so signing out ends it for every copy of the
cookie."""

from __future__ import annotations

import json
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from flotta_cluster.permissions import Right
from starlette.requests import Request
from starlette.responses import Response

from flotta_admin.callers import THE_ADMIN_KEY, Caller, Callers, RefusedCaller
from flotta_admin.operations.seals import Seals
from flotta_admin.operations.sign_outs import Session, SessionState, SignOuts

SIGNED_IN_S: Final = 12 * 3600
TOKEN_CHARS_MAX: Final = 2_800
"""Browsers drop a cookie of more than 4,096 bytes without a word, and a sealed token is longer by a third."""


@dataclass(frozen=True, slots=True)
class Viewer:
    """The user who is signed in to the console.

    `token`: what gateways get with requests for keys; empty if the viewer has shown none.
    """

    name: str
    cluster: int  # the right on the cluster
    token: str = ""

    @property
    def has_key(self) -> bool:
        """Whether the viewer has signed in with the admin key. A token may be there beside it."""
        return self.name == THE_ADMIN_KEY.name

    @property
    def may_see(self) -> bool:
        """Whether the viewer may see the whole cluster. Others see the keys that a gateway shows them."""
        return self.cluster >= Right.READ

    @property
    def home(self) -> str:
        """The first page that the viewer may see."""
        return "." if self.may_see else "keys"

    @property
    def may_act(self) -> bool:
        return self.cluster >= Right.ADMIN


class _Cookie(NamedTuple):
    """The content of a session's cookie."""

    session: Session
    has_key: bool
    token: str


class Sessions:
    """The console's sessions, which are kept in encrypted cookies."""

    def __init__(self, callers: Callers, seals: Seals, sign_outs: SignOuts) -> None:
        self._sign_outs = sign_outs
        self._callers = callers
        self._seals = seals

    @property
    def _cookie(self) -> str:
        return f"flotta_console_{self._seals.cluster}"

    async def find(self, request: Request) -> Viewer | RefusedCaller | None:
        """None: not signed in. A refusal: the token is no longer valid, or the session cannot be checked now."""
        cookie = self._read(request)
        if cookie is None:
            return None
        state = await self._sign_outs.check(cookie.session)
        if state is SessionState.ENDED:
            return None
        if state is SessionState.UNKNOWN:
            return RefusedCaller(503, "session_not_known")
        if cookie.has_key:
            return Viewer(THE_ADMIN_KEY.name, THE_ADMIN_KEY.cluster, cookie.token)
        return await self.by_token(cookie.token)

    async def by_token(self, token: str) -> Viewer | RefusedCaller:
        """The holder of a token that was accepted before."""
        return _viewer(await self._callers.holder(f"Bearer {token}"), token)

    async def check(self, request: Request, secret: str) -> Viewer | RefusedCaller:
        """Authenticate a sign-in with this admin key or token."""
        address = "" if request.client is None else request.client.host
        return _viewer(await self._callers.sign_in(address, secret), secret)

    def why_no_write(self, viewer: Viewer, table_id: str, table: str) -> str:
        """Why gateways would refuse the viewer's writes to this table; empty if they would not."""
        return self._callers.why_no_write(viewer.token, table_id, table)

    async def with_token(self, request: Request, viewer: Viewer, token: str) -> Viewer | RefusedCaller:
        """The viewer with this token, which gateways get from now on; empty: with none. Only the admin key can have one
        beside it."""
        if len(token) > TOKEN_CHARS_MAX:
            return RefusedCaller(400, "token_too_long")
        checked = await self.check(request, token) if token else viewer
        if isinstance(checked, RefusedCaller):
            return checked
        return replace(viewer, token=checked.token if token else "") if viewer.has_key else viewer

    async def start(self, request: Request, answer: Response, viewer: Viewer) -> None:
        """Start a session for this viewer. The browser's previous one ends, since it could never be signed out."""
        await self.end(request)
        self._write(request, answer, _Cookie(self._sign_outs.start(), viewer.has_key, viewer.token))

    def update(self, request: Request, answer: Response, viewer: Viewer) -> None:
        """Store the viewer's new token in the same session."""
        if (cookie := self._read(request)) is not None:
            self._write(request, answer, cookie._replace(token=viewer.token))

    async def end(self, request: Request) -> bool:
        """End the request's session, if it has one. Returns whether all admin services know that."""
        cookie = self._read(request)
        return cookie is None or await self._sign_outs.end(cookie.session)

    def delete_cookie(self, request: Request, answer: Response) -> None:
        set_cookie(request, answer, self._cookie, "", 0)

    def id_of(self, request: Request) -> str:
        """The id of the request's session, which may have ended; empty if it has none."""
        cookie = self._read(request)
        return "" if cookie is None else cookie.session.id

    def seal_token(self, request: Request, text: str) -> str:
        """Encrypt a new token for a link that works only in the request's session."""
        return self._seals.seal("token", f"{self.id_of(request)} {text}")

    def open_token(self, request: Request, sealed: str, valid_s: int) -> str | None:
        """None if it is too old, or of another session."""
        session_id, _, text = (self._seals.open("token", sealed, valid_s) or "").partition(" ")
        return text if text and session_id == self.id_of(request) else None

    def _read(self, request: Request) -> _Cookie | None:
        sealed = request.cookies.get(self._cookie)
        text = None if sealed is None else self._seals.open("sign-in", sealed, SIGNED_IN_S)
        if text is None:
            return None
        session, has_key, token = json.loads(text)
        return _Cookie(Session(*session), has_key, token)

    def _write(self, request: Request, answer: Response, cookie: _Cookie) -> None:
        set_cookie(request, answer, self._cookie, self._seals.seal("sign-in", json.dumps(cookie)), SIGNED_IN_S)


def set_cookie(request: Request, answer: Response, name: str, value: str, age_s: int) -> None:
    """Without a path the browser sends the cookie to the folder of this request: to the console, wherever a proxy has
    put it, and to nothing else. With `lax`, links from a chat or an alert open pages for those who have signed in, and
    forms of other sites arrive without the cookie."""
    secure = is_encrypted(request)
    answer.set_cookie(name, value, max_age=age_s, path=None, httponly=True, samesite="lax", secure=secure)


def is_encrypted(request: Request) -> bool:
    """Whether the browser uses TLS, at least up to a proxy."""
    return request.url.scheme == "https" or request.headers.get("x-forwarded-proto", "").startswith("https")


def _viewer(caller: Caller | RefusedCaller, secret: str) -> Viewer | RefusedCaller:
    if isinstance(caller, RefusedCaller):
        return caller
    return Viewer(caller.name, caller.cluster, "" if caller is THE_ADMIN_KEY else secret)
