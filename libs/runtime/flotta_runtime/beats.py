"""Timer coalescing: periodic work runs at the multiples of its period, its *beats*.

Waking up costs a process more than most of its periodic checks. On beats, the checks of all tasks share a few wake-ups.
The simulator's event loop opts out with `has_beats`, and waits whole periods.

Invariant: the next beat is never more than one period away. It may be much closer, so a beat is no pause or backoff.
"""

from __future__ import annotations

import asyncio


def until_beat_s(period_s: float) -> float:
    """In whole milliseconds like uvloop's timers, so that a task which wakes at a beat never gets that beat again."""
    loop = asyncio.get_running_loop()
    if not getattr(loop, "has_beats", True):
        return period_s
    period_ms = max(1, round(period_s * 1000))
    now_ms = round(loop.time() * 1000)
    return (period_ms - now_ms % period_ms) / 1000


async def next_beat(period_s: float) -> None:
    await asyncio.sleep(until_beat_s(period_s))
