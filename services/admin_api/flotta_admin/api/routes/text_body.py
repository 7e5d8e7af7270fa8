"""Request bodies that are one bare word. KvDB's clients send them with several Content-Types, so that is ignored."""

from __future__ import annotations

from typing import Any

from fastapi import Request
from flotta_cluster.errors import InvalidArgument

WORD_BYTES_MAX = 1_024


async def read_text(request: Request, field: str) -> str:
    """The body without white space around it. InvalidArgument names it `field`."""
    body = await request.body()
    if len(body) > WORD_BYTES_MAX:
        raise InvalidArgument(f"{field}: the body has {len(body)} bytes; the limit is {WORD_BYTES_MAX}")
    try:
        text = body.decode("utf-8").strip()
    except UnicodeDecodeError as error:
        raise InvalidArgument(f"{field}: the body must be UTF-8 text") from error
    if not text:
        raise InvalidArgument(f"{field}: the body is empty; send the value as plain text")
    return text


def text_body(description: str, example: str) -> dict[str, Any]:
    """The body's description for OpenAPI."""
    return {
        "requestBody": {
            "required": True,
            "description": description,
            "content": {"text/plain": {"schema": {"type": "string", "maxLength": WORD_BYTES_MAX}, "example": example}},
        }
    }
