"""Helpers for background tasks."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any


def start_in(group: asyncio.TaskGroup, work: Coroutine[Any, Any, object]) -> asyncio.Task[object] | None:
    """Run `work` in `group`. If the group is ending, `work` is closed, and the result is None.

    A task group takes no task after its last one has ended, but its owner learns of the end one pass of the event loop
    later. Callbacks of that pass must not fail."""
    try:
        return group.create_task(work)
    except RuntimeError:
        work.close()
        return None


async def wait_for_event(event: asyncio.Event, timeout_s: float | None) -> bool:
    """False if the wait timed out."""
    try:
        async with asyncio.timeout(timeout_s):
            return await event.wait()
    except TimeoutError:
        return False
