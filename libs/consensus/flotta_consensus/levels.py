"""Release levels, so that nodes of two releases can work in one cluster while it is upgraded.

A process exits at a log entry that it does not know. So a release that adds a kind of entry, or a field in one, adds
a `Feature` with a higher level. A leader writes such entries only while every member has reported at least that level,
learners included.

Example: an entry comes with level 50. With the members 1, 2 and 3 the leader writes it once `least((1, 2, 3))` is 50
or more.

The reported levels are on disk, so that a restarted leader knows the level of a member that is offline.

Coordinators and storage nodes have a second limit, the cluster's *level in use*. It rises only when an upgrade is
finished, so until then the previous release can read all that they store.

Invariant: no level here is below `FLOOR`, that of the previous release. Older processes are refused, and an older data
directory is raised to it (`floor_check.py`).
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import Final

from flotta_cluster.features import FLOOR, Feature
from flotta_runtime.logging import get_logger

from flotta_consensus.identity import DataDirectory, IdentityError, Stored

LEVEL: Final = max((feature.level for feature in Feature), default=FLOOR)
"""The level of this release."""

_DIGITS_MAX = 9


def refuse_newer(path: Path, stored: Stored) -> None:
    """IdentityError if the data directory may have what this release cannot read."""
    if stored.used_level > LEVEL:
        raise IdentityError(
            f"the upgrade of {path} to release level {stored.used_level} is finished, and this release has only level "
            f"{LEVEL}: install the newer release again"
        )


def raise_to_floor(directory: DataDirectory) -> None:
    """Mark an older directory, so that releases below the floor refuse it. Call `floor_check.check_peers` first.
    IdentityError if the mark cannot be stored. A new directory gets its level from the cluster that it joins."""
    stored = directory.stored
    if stored.identity.cluster_id and stored.used_level < FLOOR:
        try:
            directory.store_levels(FLOOR, stored.held_level)
        except OSError as error:
            raise IdentityError(f"the release level cannot be stored in {directory.path}: {error.strerror}") from error


def parse_level(reported: str) -> int:
    """A peer of a release without levels has level 0."""
    return int(reported) if reported.isascii() and reported.isdigit() and len(reported) <= _DIGITS_MAX else 0


class DirectoryLevels:
    """The level in use, and the hold, that a data directory records. Both only rise, and are on disk before they count.

    `used`: the process stores nothing of a higher level, and a release below it refuses the directory.
    `held`: only an operator may bring this level into use; 0: there has never been a hold.
    """

    def __init__(self, directory: DataDirectory | None = None) -> None:
        """Without a directory, it records nothing, and limits nothing."""
        self._directory = directory
        self._failure = ""
        self.used = LEVEL
        self.held = 0

    @classmethod
    def open(cls, directory: DataDirectory, *, hold: bool) -> DirectoryLevels:
        """Raises the directory to the floor. IdentityError if a newer release has used it, or if its level or the
        `hold` cannot be stored."""
        refuse_newer(directory.path, directory.stored)
        raise_to_floor(directory)
        levels = cls(directory)
        levels.used = max(directory.stored.used_level, FLOOR)
        levels.held = directory.stored.held_level
        if hold and levels.used < LEVEL:
            try:
                levels._raise(0, LEVEL)
            except OSError as error:
                raise IdentityError(f"the hold cannot be stored in {directory.path}: {error.strerror}") from error
        return levels

    def is_waiting_for(self, feature: Feature) -> bool:
        """Whether this release has the feature, but may not use it before the upgrade is finished."""
        return self.used < feature.level <= LEVEL

    def follow(self, *, used: int = 0, held: int = 0) -> None:
        """Take over what another process reports, if that is more. Blocks for an fsync then. If the disk is full, the
        process continues at its old level, and the next report tries again."""
        try:
            self._raise(min(used, LEVEL), held)
        except OSError as error:
            if str(error) != self._failure:
                get_logger("levels").warning("the release level cannot be stored", reason=str(error))
            self._failure = str(error)

    def _raise(self, used: int, held: int) -> None:
        if self._directory is None:
            return
        stored = self._directory.stored
        if used > stored.used_level or held > stored.held_level:
            self._directory.store_levels(max(used, stored.used_level), max(held, stored.held_level))
        self.used = max(used, self.used)
        self.held = max(held, self.held)


class PeerLevels:
    """The release levels that peers have reported."""

    def __init__(self, directory: DataDirectory) -> None:
        self._directory = directory
        self._reported: dict[int, tuple[str, int]] = {}
        self.limit = DirectoryLevels()  # of `least`

    def heard(self, node_num: int, node_id: str, level: int) -> None:
        """Take the level that a peer reports. The caller stores it in the `PeerBook`, where `least` finds it."""
        self._reported[node_num] = (node_id, level)

    def least(self, node_nums: Iterable[int]) -> int:
        """The lowest level of these nodes, and of `limit`. A node that has reported none counts as `FLOOR`. So does one
        that last reported less: it cannot return with that release."""
        peers = self._directory.peers
        mine = self._directory.identity.node_num
        levels = (LEVEL if node_num == mine else peers.level_of(node_num) or 0 for node_num in node_nums)
        return max(FLOOR, min((self.limit.used, *levels)))

    def by_name(self) -> dict[str, int]:
        """The level of this node, and of each node that has connected since the start, by node id."""
        mine = self._directory.identity
        heard = {**self._reported, mine.node_num: (mine.node_id, LEVEL)}
        return dict(heard[node_num] for node_num in sorted(heard))
