"""Majorities of the voters of a group."""

from __future__ import annotations


def quorum(size: int) -> int:
    """The smallest majority of `size` voters."""
    return size // 2 + 1


def has_quorum(living: int, size: int) -> bool:
    return living >= quorum(size)
