"""Request bodies that are one word: bare, or as the only field of a JSON object. KvDB's clients send both, with several
Content-Types, so that is ignored."""

from __future__ import annotations

from typing import Any

from fastapi import Request
from flotta_cluster.errors import InvalidArgument

from flotta_admin.api.json_body import parse_json_body

WORD_BYTES_MAX = 1_024


async def read_text(request: Request, field: str) -> str:
    """The word, without white space around it. `field` is its name in JSON, and in an InvalidArgument."""
    body = await request.body()
    if body.lstrip().startswith(b"{"):
        body = _only_field(parse_json_body(body), field).encode()
    if len(body) > WORD_BYTES_MAX:
        raise InvalidArgument(f"{field}: the body has {len(body)} bytes; the limit is {WORD_BYTES_MAX}")
    try:
        text = body.decode("utf-8").strip()
    except UnicodeDecodeError as error:
        raise InvalidArgument(f"{field}: the body must be UTF-8 text") from error
    if not text:
        raise InvalidArgument(f"{field}: the body is empty; send the value as plain text")
    return text


def _only_field(fields: dict[str, Any], field: str) -> str:
    word = fields.pop(field, None)
    if fields:
        raise InvalidArgument(f"{next(iter(fields))!a:.64}: unknown field; send only {field}")
    if not isinstance(word, str) or not word.strip():
        raise InvalidArgument(f"{field}: required, as a string that is not blank")
    return word


def text_body(field: str, description: str, example: str) -> dict[str, Any]:
    """The body's description for OpenAPI."""
    word = {"type": "string", "maxLength": WORD_BYTES_MAX}
    in_json = {"type": "object", "properties": {field: word}, "required": [field], "additionalProperties": False}
    return {
        "requestBody": {
            "required": True,
            "description": description,
            "content": {
                "text/plain": {"schema": word, "example": example},
                "application/json": {"schema": in_json, "example": {field: example}},
            },
        }
    }
