"""Helpers for the key pages: links that contain binary keys, and value display."""

from __future__ import annotations

import re
from typing import Final, NamedTuple
from urllib.parse import quote, unquote_to_bytes, urlencode

from flotta_cluster.errors import PermissionDenied, ServiceError, Unauthenticated
from flotta_cluster.queue_rows import key_pattern
from flotta_cluster.text_format import byte_size, count
from flotta_proto.kvdb.gateway_pb2 import KeyValue
from markupsafe import Markup
from starlette.requests import Request

from flotta_admin.console import key_bytes
from flotta_admin.console.json_layout import NotJson, indented
from flotta_admin.console.sessions import Viewer

TEXT: Final = "text"
JSON: Final = "json"
HEX: Final = "hex"
TEXT_BYTES: Final = 64 << 10  # of a value that a page shows as text
HEX_BYTES: Final = 16 << 10  # … as hex, which takes five times as much room


def link(page: str, **fields: str | bytes) -> str:
    """A link to a page of the console. Bytes are percent-encoded as they are, so each key has one link."""
    return f"{page}?{urlencode(fields, quote_via=quote)}"


def bytes_in(request: Request, field: str) -> bytes:
    """The bytes of a field of the page's address, which need not be UTF-8."""
    for part in request.scope["query_string"].replace(b"+", b" ").split(b"&"):
        name, _, value = part.partition(b"=")
        if name == field.encode():
            return unquote_to_bytes(value)
    return b""


def show_bytes(data: bytes) -> Markup:
    """A key in a page. Bytes that are no text look different, and are called bytes."""
    pieces = key_bytes.shown(data)
    content = Markup("").join(
        Markup('<span class="byte">{}</span>' if piece.is_bytes else "{}").format(piece.text) for piece in pieces
    )
    note = Markup(' <span class="state">bytes</span>') if any(piece.is_bytes for piece in pieces) else ""
    return Markup('<bdi class="key">{}</bdi>{}').format(content, note)


def queue_of(key: bytes) -> str:
    """The name of the queue whose row this is; empty for any other key."""
    match = re.match(key_pattern(b""), key)
    return match[1].decode(errors="replace") if match else ""


def sentence(error: ServiceError) -> str:
    """What a gateway has answered, as a page says it."""
    text = error.message.strip()
    if text.partition(" ")[0].isalpha():  # not the name of a field
        text = text[0].upper() + text[1:]
    return text + ("" if text.endswith((".", "!", "?")) else ".")


def needs_token(viewer: Viewer, error: ServiceError) -> bool:
    """Whether another token may help: a gateway refuses a user who signed in with the admin key."""
    return viewer.has_key and isinstance(error, PermissionDenied | Unauthenticated)


class ShownValue(NamedTuple):
    """A value as a page shows it. `kind`: TEXT, JSON or HEX. `notes`: sentences about what is missing or unusual."""

    kind: str
    text: str
    notes: list[str]


def view_of(value: bytes, wanted: str = "") -> ShownValue:
    """The value as `wanted`, or as it reads best."""
    notes: list[str] = []
    part = value[:TEXT_BYTES]
    text = key_bytes.as_text(part, is_cut=len(value) > TEXT_BYTES)
    if text is None or wanted == HEX:
        if wanted in (TEXT, JSON):
            notes.append("This value is not text, so it is shown as hex.")
        part = value[:HEX_BYTES]
        return ShownValue(HEX, key_bytes.dump(part), notes + _cut(part, value))
    if key_bytes.has_direction_marks(text):
        notes.append("This text contains invisible bidirectional control characters. View it as hex.")
    if wanted == JSON or (not wanted and text.lstrip()[:1] in ("{", "[")):
        if len(value) > TEXT_BYTES:
            notes.append(f"JSON is formatted only up to {byte_size(TEXT_BYTES)}.")
        else:
            try:
                return ShownValue(JSON, indented(text), notes)
            except NotJson as error:
                notes.append(str(error))
    return ShownValue(TEXT, text, notes + _cut(part, value))


def _cut(part: bytes, value: bytes) -> list[str]:
    if len(part) == len(value):
        return []
    return [
        f"Showing the first {byte_size(len(part))} of {byte_size(len(value))}. Download the value to see all of it."
    ]


def size_of(row: KeyValue) -> str:
    """The size of a value that a scan has left out; empty if the row does not have it."""
    return byte_size(row.value_bytes) if row.HasField("value_bytes") else ""


def exact_size(value: bytes) -> str:
    """The size of a value for display, such as `1.4 MiB (1,468,006 bytes)`."""
    exact = count(len(value), "byte") if len(value) < 1024 else f"{len(value):,} bytes"
    return exact if len(value) < 1024 else f"{byte_size(len(value))} ({exact})"
