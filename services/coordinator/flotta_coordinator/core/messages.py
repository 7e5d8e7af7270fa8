"""Fragments of messages for operators."""

from __future__ import annotations

from flotta_cluster.text_format import count, name_some

__all__ = ["count", "name_some", "seconds"]


def seconds(ms: int) -> str:
    """A duration in words: `0.5 s`, `312 s`, `2 h`."""
    if ms >= 7_200_000:
        return f"{ms // 3_600_000} h"
    if ms >= 600_000:
        return f"{ms // 60_000} min"
    return f"{ms // 1000} s" if ms % 1000 == 0 or ms >= 10_000 else f"{ms / 1000:.1f} s"
