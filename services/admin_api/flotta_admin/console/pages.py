"""Renders pages from templates, and builds redirects."""

from __future__ import annotations

import zlib
from functools import cache
from importlib import resources
from typing import Any, Final

from flotta_runtime.clock import Clock
from flotta_runtime.release import release
from jinja2 import DictLoader, Environment, StrictUndefined
from starlette.requests import Request
from starlette.responses import HTMLResponse, RedirectResponse, Response

from flotta_admin.console.sessions import Viewer, set_cookie
from flotta_admin.console.submissions import posts_to
from flotta_admin.console.template_filters import FILTERS
from flotta_admin.operations.seals import Seals

_PACKAGE: Final = resources.files("flotta_admin.console")
# Files are read once, so that no request waits for a disk.
STATIC: Final = {file.name: file.read_bytes() for file in (_PACKAGE / "static").iterdir() if file.is_file()}
_TEMPLATES: Final = {
    file.name: file.read_text("utf-8") for file in (_PACKAGE / "templates").iterdir() if file.name.endswith(".html")
}
NOTICE_S: Final = 60
NOTICE_CHARS_MAX: Final = 700  # of up to four bytes: a browser drops cookies of more than 4,096


@cache
def static(name: str) -> str:
    """The link to a file. It changes with the content, so browsers may keep the file for ever."""
    return f"static/{name}?v={zlib.crc32(STATIC[name]):08x}"


class Pages:
    """Renders the console's pages from templates, and builds redirects."""

    def __init__(self, seals: Seals, clock: Clock) -> None:
        self._seals = seals
        self._clock = clock
        self._templates = Environment(
            loader=DictLoader(_TEMPLATES),
            autoescape=True,
            undefined=StrictUndefined,
            trim_blocks=True,
            lstrip_blocks=True,
        )
        self._templates.filters.update(FILTERS)
        self._templates.globals.update(static=static, posts_to=posts_to, release=release())

    @property
    def _notice_cookie(self) -> str:
        return f"flotta_told_{self._seals.cluster}"

    def show(
        self, request: Request, viewer: Viewer | None, template: str, status: int = 200, **content: Any
    ) -> Response:
        """Render a page. A background refresh leaves the notice to the next page, which may be loading in a tab."""
        cookie = None if "hx-request" in request.headers else request.cookies.get(self._notice_cookie)
        notice = None if cookie is None else self._seals.open("notice", cookie, NOTICE_S)
        body = self._templates.get_template(template).render(
            viewer=viewer, notice=notice, now_ms=self._clock.wall_ms(), query=f"?{request.url.query}", **content
        )
        answer = HTMLResponse(body, status)
        if cookie is not None:
            set_cookie(request, answer, self._notice_cookie, "", 0)
        return answer

    def redirect(self, request: Request, page: str, message: str = "") -> Response:
        """Send the browser to another page, which first says what was done."""
        answer = RedirectResponse(page, 303)
        if message:
            set_cookie(
                request, answer, self._notice_cookie, self._seals.seal("notice", message[:NOTICE_CHARS_MAX]), NOTICE_S
            )
        return answer
