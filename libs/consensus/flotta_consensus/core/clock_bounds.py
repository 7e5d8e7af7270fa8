"""Estimates of the peers' wall clocks, and whether the own clock is too far from them.

Peers send their clock with each frame, and a few frames per second are looked at. A frame can only be late, which makes
the sender's clock look slow. So the greatest estimate of the last seconds is the best one, and frames that were late do
no harm beside a timely one.

Estimates are kept as offsets from the local monotonic clock, so a jump of the own wall clock shows at once. An estimate
counts for `window_ms` at most. After that a peer that has set its clock back is believed, and a silent one forgotten.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

HEARD_MS = 10_000


def out_of_bounds(wall_ms: int, peer_wall_ms: Sequence[int], skew_max_ms: int) -> bool:
    """Whether `wall_ms` differs by more than `skew_max_ms` from more than half of the peers' clocks. Without peers it
    is never out of bounds. A storage node whose clock is out of bounds raises a notice, and serves as before."""
    apart = sum(abs(wall_ms - peer_ms) > skew_max_ms for peer_ms in peer_wall_ms)
    return 2 * apart > len(peer_wall_ms)


@dataclass(slots=True)
class _Estimate:
    """The greatest offset of a peer's wall clock from the own monotonic clock, in the newest `period` and in the one
    before it."""

    period: int
    newest_ms: int
    before_ms: int | None = None


class PeerClocks:
    def __init__(self, window_ms: int = HEARD_MS) -> None:
        self._period_ms = window_ms // 2
        self._estimates: dict[int, _Estimate] = {}

    def heard(self, node_num: int, peer_wall_ms: int, monotonic_ms: int) -> None:
        """Take the clock that came with a frame of this peer."""
        offset_ms, period = peer_wall_ms - monotonic_ms, monotonic_ms // self._period_ms
        known = self._estimates.get(node_num)
        if known is None or period > known.period + 1:
            self._estimates[node_num] = _Estimate(period, offset_ms)
        elif period > known.period:
            self._estimates[node_num] = _Estimate(period, offset_ms, known.newest_ms)
        else:
            known.newest_ms = max(known.newest_ms, offset_ms)

    def walls_ms(self, monotonic_ms: int) -> list[int]:
        """The estimated present time on the clock of each peer that was heard lately."""
        period = monotonic_ms // self._period_ms
        found = []
        for known in self._estimates.values():
            if period == known.period and known.before_ms is not None:
                found.append(max(known.newest_ms, known.before_ms) + monotonic_ms)
            elif period <= known.period + 1:
                found.append(known.newest_ms + monotonic_ms)
        return found
