"""Makes forms safe to submit twice, with an idempotency key and single-flight.

Every form that changes something has a random id in its action, from `posts_to`. A browser may send the same submission
again: after a double click, or after a lost connection. It then gets the first response, and nothing is done twice.

Invariant: a change that succeeds is answered with a redirect (Post/Redirect/Get), so reload and Back never send it.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable, Coroutine
from functools import partial
from hashlib import sha256
from typing import Any, Final

from fastapi.routing import APIRoute
from markupsafe import Markup
from starlette.requests import Request
from starlette.responses import RedirectResponse, Response

from flotta_admin.console.sessions import Sessions

FORM_ID: Final = "form"
SUBMISSIONS_MAX: Final = 1_000  # the newest are remembered

Handler = Callable[[Request], Coroutine[Any, Any, Response]]


def posts_to(action: str) -> Markup:
    """The attributes of a form that changes something.

    After Back, a browser would put the old input beside new hidden fields, such as a key's version, and so defeat the
    check for conflicts. `autocomplete` turns that off, and `console.js` restores all fields together.
    """
    address = f"{action}{'&' if '?' in action else '?'}{FORM_ID}={secrets.token_hex(8)}"
    return Markup('method="post" action="{}" autocomplete="off"').format(address)


def idempotent_routes(sessions: Sessions) -> type[APIRoute]:
    """The class for all routes of one console."""
    submissions = _Submissions(sessions)

    class IdempotentRoute(APIRoute):
        """A route that handles each submission once."""

        def get_route_handler(self) -> Handler:
            return partial(submissions.handle, handler=super().get_route_handler())

    return IdempotentRoute


class _Submissions:
    """The submissions that are running or have succeeded. One that has failed may be tried again."""

    def __init__(self, sessions: Sessions) -> None:
        self._sessions = sessions
        self._responses: dict[bytes, asyncio.Task[Response]] = {}  # by fingerprint, oldest first

    async def handle(self, request: Request, handler: Handler) -> Response:
        is_form = request.method == "POST" and FORM_ID in request.query_params
        session_id = self._sessions.id_of(request) if is_form else ""
        if not session_id:
            return await handler(request)
        fingerprint = await _fingerprint(request, session_id)
        if (earlier := self._responses.get(fingerprint)) is not None:
            return await asyncio.shield(earlier)
        task = asyncio.create_task(handler(request))
        self._responses[fingerprint] = task
        if len(self._responses) > SUBMISSIONS_MAX:
            del self._responses[next(iter(self._responses))]
        response = None
        try:
            response = await task
            return response
        finally:
            if not isinstance(response, RedirectResponse):
                self._responses.pop(fingerprint, None)


async def _fingerprint(request: Request, session_id: str) -> bytes:
    """Includes the fields, because the same form with other input is another request. A browser picks a new multipart
    boundary each time."""
    boundary = request.headers.get("content-type", "").partition("boundary=")[2].encode("latin-1")
    body = await request.body()
    digest = sha256(f"{session_id} {request.url} ".encode())
    digest.update(body.replace(boundary, b"") if boundary else body)
    return digest.digest()
