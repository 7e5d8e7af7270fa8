"""Renders the guard's refusals as HTML for browsers. The page is self-contained, because the guard would also refuse
requests for other files.
"""

from __future__ import annotations

from collections.abc import Mapping
from html import escape
from typing import Final

from starlette.responses import HTMLResponse

POLICY: Final = "default-src 'none'; style-src 'unsafe-inline'; base-uri 'none'; frame-ancestors 'none'"
_PAGE: Final = """<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>{title} · Flotta</title>
<style>
:root {{ color-scheme: light dark; font: 16px/1.6 system-ui, sans-serif; }}
main {{ max-width: 40rem; margin: 12vh auto; padding: 0 1rem; }}
h1 {{ font-size: 1.5rem; line-height: 1.25; }}
code {{ overflow-wrap: anywhere; }}
</style>
<main>
<h1>{title}</h1>
{text}
</main>
</html>
"""
_NOT_ALLOWED: Final = """<p>The request came from <code>{client}</code>, which is not in any network listed in
<code>allowed_ips</code>. Behind a proxy, this is the proxy's address.</p>
<p>To allow it, add its network to <code>allowed_ips</code> (<code>FLOTTA_ADMIN_ALLOWED_IPS</code>), and restart the
admin service.</p>
<p>Or, if you can log in to the admin service's host, run <code>ssh -L {port}:localhost:{port} HOST</code>
and open <code>{scheme}://localhost:{port}/</code>.</p>
"""
_TOO_MANY: Final = """<p>Too many requests came from <code>{client}</code> in the last minute. Wait {wait_s} s and
reload this page.</p>
<p>The limit is set by <code>rate_limit_per_minute</code>. All clients behind the same proxy share it.</p>
"""


def wants_page(headers: Mapping[bytes, bytes]) -> bool:
    """Whether a browser asks for something that it will show."""
    return b"text/html" in headers.get(b"accept", b"")


def not_allowed(client: str, scheme: str, port: int) -> HTMLResponse:
    text = _NOT_ALLOWED.format(client=escape(client), scheme=scheme, port=port)
    return _page("This address is not allowed to use the admin service", text, 403)


def too_many(client: str, wait_s: int) -> HTMLResponse:
    return _page("Too many requests", _TOO_MANY.format(client=escape(client), wait_s=wait_s), 429)


def _page(title: str, text: str, status: int) -> HTMLResponse:
    headers = {"content-security-policy": POLICY, "cache-control": "no-store"}
    return HTMLResponse(_PAGE.format(title=title, text=text), status, headers)
