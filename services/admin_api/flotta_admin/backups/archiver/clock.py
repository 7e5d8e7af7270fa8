"""The archiver's clock."""

from __future__ import annotations

from statistics import median_low
from typing import Final, Literal

from flotta_backup.pitr.timeline import CLOCKS_DIFFER_MS
from flotta_runtime.clock import Clock

AGREE_MS: Final = 5_000


class ArchiveClock:
    """The archiver's clock.

    Compares this machine's clock with those of the coordinators and of the storage nodes. Any one may be wrong.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.monotonic_ms = self.elapsed_ms = clock.monotonic_ms
        self._offsets_ms: dict[str, int] = {}  # from the monotonic time

    def compare(self, source: Literal["coordinators", "nodes"], time_ms: int) -> None:
        """Notes a new reading of the source's clock. 0: there is no reading, as after a round without replies."""
        if time_ms:
            self._offsets_ms[source] = time_ms - self.monotonic_ms()

    def cluster_ms(self) -> int | None:
        """The median of the three; None while only two are known, and they disagree."""
        times = self._times()
        return None if len(times) == 2 and abs(times[0] - times[1]) > AGREE_MS else median_low(times)

    def translate_ms(self, time_ms: int, asked_ms: int) -> int | None:
        """The cluster's time at which another clock showed `time_ms` (0: unknown), during a request that began at the
        monotonic time `asked_ms` and has just ended. None if that clock is wrong and the request was slow."""
        now_ms = self.cluster_ms()
        taken_ms = self.monotonic_ms() - asked_ms
        if now_ms is None or not time_ms:
            return now_ms
        nearest_ms = min(max(time_ms, now_ms - taken_ms), now_ms)
        return None if min(abs(nearest_ms - time_ms), taken_ms) > CLOCKS_DIFFER_MS else nearest_ms

    def wall_ms(self) -> int:
        """This machine's time, but never ahead of the others. That would promise changes which the archive does not
        have yet, and delete files too early."""
        times = self._times()
        return min(times[0], median_low(times))

    def skew_notice(self) -> str:
        """The notice for a clock that differs from both others; empty if it does not."""
        own_ms, *others_ms = self._times()
        ahead_ms = min((own_ms - other_ms for other_ms in others_ms), key=abs, default=0)
        if len(others_ms) < 2 or abs(ahead_ms) <= AGREE_MS:
            return ""
        side = "ahead of" if ahead_ms > 0 else "behind"
        return f"its clock is {abs(ahead_ms) // 1000} s {side} those of the cluster: run NTP on that machine"

    def _times(self) -> list[int]:
        now_ms = self.monotonic_ms()
        return [self._clock.wall_ms(), *(now_ms + offset_ms for offset_ms in self._offsets_ms.values())]
