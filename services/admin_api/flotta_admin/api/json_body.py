"""Limits on JSON bodies. Python's parser accepts values that neither pydantic, protobuf nor a response can encode."""

from __future__ import annotations

import json
import math
import re
from typing import Any, Final

from fastapi import Request
from flotta_cluster.errors import InvalidArgument

DEPTH_MAX: Final = 32
_SURROGATE: Final = re.compile(r"[\ud800-\udfff]")


async def check_json_body(request: Request) -> None:
    """A dependency of all routes. FastAPI has parsed the body by then, but not validated it."""
    body_field = request.scope["route"].body_field
    if body_field is None:
        return
    try:
        body = await request.json()
    except (ValueError, RecursionError):  # it is empty or has another Content-Type, which validation reports
        return
    _check(body, body_field.name if isinstance(body, list) else "body", 0)


def parse_json_body(body: bytes) -> Any:
    """For a route that reads its body itself."""
    try:
        value = json.loads(body)
    except (ValueError, RecursionError) as error:
        raise InvalidArgument(f"body: not valid JSON, or nested more than {DEPTH_MAX} levels deep") from error
    _check(value, "body", 0)
    return value


def _check(value: object, field: str, depth: int) -> None:
    """Check a value and all that it contains. `field`: the one of the body that contains the value."""
    if isinstance(value, dict | list) and depth == DEPTH_MAX:
        raise InvalidArgument(f"{field}: nested more than {DEPTH_MAX} levels deep")
    if isinstance(value, dict):
        for name, item in value.items():
            _check(name, field, depth)
            _check(item, field if depth else name[:64], depth + 1)
    elif isinstance(value, list):
        for place, item in enumerate(value):
            _check(item, field if depth else f"{field}[{place}]", depth + 1)
    elif isinstance(value, str) and _SURROGATE.search(value):
        raise InvalidArgument(f"{field}: {value!a:.64} is not valid Unicode: it has half of a surrogate pair")
    elif isinstance(value, float) and not math.isfinite(value):
        raise InvalidArgument(f"{field}: numbers must be finite, not {value}")
