"""The number of examples for a property whose examples are expensive."""

from __future__ import annotations

import os
from typing import Any

from hypothesis import settings

FRESH_FACTOR = 10


def examples(count: int, **others: Any) -> settings:
    """Settings for `count` examples, or for `FRESH_FACTOR` times as many with PROPERTIES=fresh."""
    return settings(max_examples=count * (FRESH_FACTOR if os.environ.get("PROPERTIES") == "fresh" else 1), **others)
