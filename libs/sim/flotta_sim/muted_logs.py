"""Suppresses the logs of simulated processes."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import structlog


def _drop(logger: Any, name: str, event: Any) -> Any:
    raise structlog.DropEvent


@contextmanager
def muted_logs() -> Iterator[None]:
    """Drop everything that is logged inside."""
    before = structlog.get_config()
    structlog.configure(processors=[_drop], wrapper_class=structlog.make_filtering_bound_logger(logging.CRITICAL))
    try:
        yield
    finally:
        structlog.configure(**before)
