"""The Keys page: finds keys and shows their values."""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from fastapi import APIRouter
from flotta_cluster.errors import ServiceError
from flotta_proto.kvdb.gateway_pb2 import KeyValue
from starlette.responses import Response, StreamingResponse

from flotta_admin.callers import RefusedCaller
from flotta_admin.console import key_bytes
from flotta_admin.console.key_display import (
    HEX,
    TEXT,
    bytes_in,
    exact_size,
    link,
    needs_token,
    sentence,
    show_bytes,
    size_of,
    view_of,
)
from flotta_admin.console.views.paging import PageLinks, page_links, parse_page_token
from flotta_admin.console.visits import ConsoleContext, SignedIn, form_of, reason_of

ROWS: Final = 100
TABLES_SHOWN: Final = 100
CHUNK_BYTES: Final = 64 << 10


def add_routes(routes: APIRouter, parts: ConsoleContext) -> None:
    client = parts.context.keys

    @routes.get("/keys")
    async def keys(visit: SignedIn, table: str = "", written: str = TEXT, page: str = "") -> Response:
        """Without a table the page offers those that the viewer may read. A lone one is shown at once."""
        typed = bytes_in(visit.request, "prefix")
        listing = _Found(table=table, typed=typed.decode(errors="replace"), written=written, page=page)
        status = 200
        try:
            if not listing.table:
                readable = await client.tables(visit.viewer.token)
                listing.tables = readable.names
                listing.tables_hidden = readable.are_others_hidden
                if len(listing.tables) == 1:
                    listing.table, listing.tables = listing.tables[0], None
            if listing.table:
                prefix = key_bytes.from_hex(listing.typed, "Prefix") if written == HEX else typed
                if not key_bytes.is_printable(prefix):
                    listing.typed = prefix.hex()
                    listing.written = HEX
                rows, token = await client.page(visit.viewer.token, listing.table, prefix, ROWS, parse_page_token(page))
                listing.take(prefix, rows, visit.request.query_params, token)
                listing.may_write = await parts.write_denial(visit.viewer, listing.table) is None
        except ServiceError as error:
            listing.problem = sentence(error)
            status = error.http_status
            listing.needs_token = needs_token(visit.viewer, error)
        return visit.show("keys.html", status, **vars(listing), most=TABLES_SHOWN)

    @routes.get("/key")
    async def key(visit: SignedIn, table: str, view: str = "") -> Response:
        wanted = bytes_in(visit.request, "key")
        content: dict[str, Any] = {"table": table, "shown": show_bytes(wanted), "name": key_bytes.name_of(wanted)}
        content["links"] = {name: link(page, table=table, key=wanted) for name, page in _PAGES.items()}
        content["links"]["all"] = link("keys", table=table)
        content |= {"row": None, "view": None, "size": "", "problem": "", "needs_token": False, "may_write": False}
        status = 200
        try:
            row = await client.get(visit.viewer.token, table, wanted)
            content["may_write"] = await parts.write_denial(visit.viewer, table) is None
            if row is None:
                status = 404
            else:
                content |= {"row": row, "view": view_of(row.value, view), "size": exact_size(row.value)}
        except ServiceError as error:
            content |= {"problem": sentence(error), "needs_token": needs_token(visit.viewer, error)}
            status = error.http_status
        return visit.show("key.html", status, **content)

    @routes.get("/key-value")
    async def key_value(visit: SignedIn, table: str) -> Response:
        """The whole value, as a file."""
        wanted = bytes_in(visit.request, "key")
        row = await client.get(visit.viewer.token, table, wanted)
        if row is None:
            return visit.redirect(link("key", table=table, key=wanted))
        name = "".join(letter if letter.isalnum() or letter in "-_." else "_" for letter in key_bytes.name_of(wanted))
        name = name.encode("ascii", "replace").decode().replace("?", "_").strip(".") or "value"
        headers = {
            "content-disposition": f'attachment; filename="{name}"',
            "content-length": str(len(row.value)),
            "content-encoding": "identity",  # otherwise it would be compressed on the way, which takes seconds
        }
        return StreamingResponse(_chunks(row.value), media_type="application/octet-stream", headers=headers)

    @routes.post("/key-token")
    async def key_token(visit: SignedIn) -> Response:
        """Take a token beside the admin key; an empty one: ask as `anonymous` again."""
        given = await form_of(visit.request)
        token = given.get("token", "").strip()
        page = given.get("to", "")
        viewer = await parts.sessions.with_token(visit.request, visit.viewer, token)
        if isinstance(viewer, RefusedCaller):
            content = {"problem": reason_of(viewer), "to": page}
            return visit.show("key_token.html", viewer.status, **content)
        answer = visit.redirect(page if page.partition("?")[0] in ("keys", "key", "indexes", "queues") else "keys")
        parts.sessions.update(visit.request, answer, viewer)
        return answer


_PAGES: Final = {"key": "key", "edit": "edit-key", "delete": "delete-key", "value": "key-value"}


@dataclass
class _Found:
    """What the page of keys shows. `tables`: to choose from; None: one is chosen. `typed` and `written`: the prefix, as
    the form has it."""

    table: str
    typed: str
    written: str
    page: str
    tables_hidden: bool = False
    tables: list[str] | None = None
    rows: list[dict[str, Any]] = field(default_factory=list)
    pages: PageLinks = field(default_factory=PageLinks)
    may_write: bool = False
    new: str = ""
    problem: str = ""
    needs_token: bool = False

    def take(self, prefix: bytes, rows: list[KeyValue], query: Mapping[str, str], token: bytes) -> None:
        self.new = link("edit-key", table=self.table)
        self.pages = page_links(link("keys", table=self.table, prefix=prefix), query, token)
        self.rows = [describe_row(self.table, row) for row in rows]


def describe_row(table: str, row: KeyValue) -> dict[str, Any]:
    facts = {"written_ms": row.update_time_ms, "expires_ms": row.expire_time_ms, "version": row.version}
    return {"link": link("key", table=table, key=row.key), "shown": show_bytes(row.key), "size": size_of(row), **facts}


async def _chunks(value: bytes) -> AsyncIterator[bytes]:
    for start in range(0, len(value), CHUNK_BYTES):
        yield value[start : start + CHUNK_BYTES]
