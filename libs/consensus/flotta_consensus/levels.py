"""Release levels, so that nodes of two releases can work in one cluster while it is upgraded.

A process exits at a log entry that it does not know. So a release that adds a kind of entry, or a field in one, adds
a `Feature` with a higher level. A leader writes such entries only while every member has reported at least that level,
learners included.

Example: an entry comes with level 2. With the members 1, 2 and 3 the leader writes it once `least((1, 2, 3))` is 2 or
more.

The reported levels are on disk, so that a restarted leader knows the level of a member that is offline.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from flotta_cluster.features import Feature

from flotta_consensus.identity import DataDirectory

LEVEL: Final = max(feature.level for feature in Feature)
"""The level of this release."""

NOT_HEARD: Final = -1
_DIGITS_MAX = 9


class PeerLevels:
    def __init__(self, directory: DataDirectory) -> None:
        self._directory = directory
        self._reported: dict[int, tuple[str, int]] = {}

    def heard(self, node_num: int, node_id: str, reported: str) -> int:
        """Take the level that a peer reports, and return it. The caller stores it in the `PeerBook`, where `least`
        finds it. A peer of a release without levels has level 0."""
        level = int(reported) if reported.isascii() and reported.isdigit() and len(reported) <= _DIGITS_MAX else 0
        self._reported[node_num] = (node_id, level)
        return level

    def least(self, node_nums: Iterable[int]) -> int:
        """The lowest level of these nodes. NOT_HEARD if one of them has never reported any."""
        peers = self._directory.peers
        mine = self._directory.identity.node_num
        levels = (LEVEL if node_num == mine else peers.level_of(node_num) for node_num in node_nums)
        return min((NOT_HEARD if level is None else level for level in levels), default=LEVEL)

    def by_name(self) -> dict[str, int]:
        """The level of this node, and of each node that has connected since the start, by node id."""
        mine = self._directory.identity
        heard = {**self._reported, mine.node_num: (mine.node_id, LEVEL)}
        return dict(heard[node_num] for node_num in sorted(heard))
