"""The account of a node's disk space. A job that writes a large amount reserves its space before it begins, and checks
the disk again while it writes. Jobs stop before the node has to refuse puts.

Reservations are estimates in file bytes, and bind only this process. The repeated check covers wrong estimates and
other users of the file system. A job's key is its description for operators, such as "the split of shard-0".
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Final

from flotta_runtime.process.disk_space import free_space_text
from flotta_runtime.process.disk_watch import DiskWatch

CHECK_BYTES: Final = 4 << 20  # jobs may write this much between two checks
MARGIN_BYTES_MIN: Final = 4 * CHECK_BYTES  # above the reserve, for what is written between two checks


class DiskAccount:
    """Without a `disk`, everything fits."""

    def __init__(self, disk: DiskWatch | None) -> None:
        self._disk = disk
        self.reserved: dict[str, int] = {}  # by job: the bytes that it has yet to write, which it keeps current
        self.waiting: dict[str, int] = {}  # by job: the bytes that it was refused

    def spare_bytes(self) -> float:
        """The free space that all jobs together may take, as last measured. Negative: they must stop."""
        if self._disk is None or not self._disk.room.total_bytes:
            return math.inf
        space = self._disk.room
        return space.free_bytes - space.reserve_bytes - max(space.reserve_bytes // 4, MARGIN_BYTES_MIN)

    async def measure(self) -> float:
        """`spare_bytes` as of now. A copy can write hundreds of megabytes between two periodic measurements."""
        if self._disk is not None:
            await self._disk.refresh()
        return self.spare_bytes()

    def reserve(self, needs: Mapping[str, int]) -> bool:
        """Reserve bytes for all of these jobs, or else mark them all as waiting."""
        for job in needs:
            self.release(job)
        fits = sum(self.reserved.values()) + sum(needs.values()) <= self.spare_bytes()
        (self.reserved if fits else self.waiting).update(needs)
        return fits

    def release(self, job: str) -> None:
        self.reserved.pop(job, None)
        self.waiting.pop(job, None)

    def notice(self) -> str:
        """Names the waiting jobs, the disk and the missing space; empty if no job waits."""
        missing_bytes = sum(self.waiting.values()) + sum(self.reserved.values()) - self.spare_bytes()
        if self._disk is None or not self.waiting or missing_bytes <= 0:
            return ""
        others = len(self.waiting) - 1
        jobs = min(self.waiting) + (f" and {others} more need" if others else " needs")
        return (
            f"{jobs} another {math.ceil(missing_bytes / (1 << 20)):,}MiB on the disk of {self._disk.folder} "
            f"({free_space_text(self._disk.room)}): enlarge it, or free space"
        )
