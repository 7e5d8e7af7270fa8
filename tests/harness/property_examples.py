"""Hypothesis settings and strategies for properties whose examples are expensive."""

from __future__ import annotations

import os
from collections.abc import Callable
from random import Random
from typing import Any, TypeVar

from hypothesis import settings
from hypothesis import strategies as st

T = TypeVar("T")
FRESH_FACTOR = 10


def examples(count: int, **others: Any) -> settings:
    """Settings for `count` examples, or for `FRESH_FACTOR` times as many with PROPERTIES=fresh."""
    return settings(max_examples=count * (FRESH_FACTOR if os.environ.get("PROPERTIES") == "fresh" else 1), **others)


def generated(make: Callable[[Random], T]) -> st.SearchStrategy[T]:
    """Examples that `make` builds from a seeded generator. They do not shrink, but for an example of hundreds of
    choices this is many times faster than a draw for each."""
    return st.randoms(use_true_random=True).map(make)
