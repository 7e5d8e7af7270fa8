"""Majorities of the voters of a group. Pure."""

from __future__ import annotations

from collections.abc import Collection, Set


def quorum(size: int) -> int:
    """The smallest majority of `size` voters."""
    return size // 2 + 1


def has_quorum(living: int, size: int) -> bool:
    return living >= quorum(size)


def can_elect(voters: Collection[object], outgoing: Collection[object], answering: Collection[object]) -> bool:
    """Whether those that answer can elect a leader. During a joint change they need a majority of `outgoing` too."""
    electorates = (voters, outgoing or voters)
    return all(has_quorum(sum(voter in answering for voter in each), len(each)) for each in electorates)


def keeps_quorum(size: int, staying: Set[object], in_touch: Set[object]) -> bool:
    """Whether the voters `in_touch` can commit a removal from a group of `size` voters, and continue after it."""
    return has_quorum(len(in_touch), size) and has_quorum(len(staying & in_touch), len(staying))
