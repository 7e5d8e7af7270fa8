"""The leases on a node's views. Clients that open a snapshot together share a view, but each has its own lease. Pure.

Invariants:
- The number and the age of leases are bounded, because each view keeps deleted and replaced rows on disk.
- A client gets a lease only while it has fewer than are free. So it leaves as many to the others as it takes.
- A view is closed with its last lease.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Final

from flotta_cluster.requests.request_limits import SNAPSHOT_IDLE_MS

from flotta_storage.scans.client_view import ClientView

LEASES_MAX: Final = 8_192  # a snapshot of a table has one for each of its shards
IDLE_MS: Final = SNAPSHOT_IDLE_MS
AGE_MS: Final = 86_400_000  # longest life of a client's view; an export reads one from beginning to end
GATEWAY_AGE_MS: Final = 3_600_000  # of a view that a gateway keeps open, even if its client has stopped reading
GATEWAYS: Final = 0  # the owner of the views that gateways read for a request, and of those of older gateways


@dataclass(slots=True, eq=False)
class LeasedView:
    """A frozen view with its leases, and when each was last used."""

    view: ClientView
    opened_ms: int
    confirm_by_ms: int | None  # None: it is confirmed, or needs no confirmation
    read_ms: dict[int, int] = field(default_factory=dict)  # by lease
    age_ms_max: int = AGE_MS

    def has_expired(self, lease: int, now_ms: int) -> bool:
        if self.confirm_by_ms is not None and now_ms >= self.confirm_by_ms:
            return True
        is_idle = not self.view.readers and now_ms - self.read_ms[lease] >= IDLE_MS
        return is_idle or now_ms - self.opened_ms >= self.age_ms_max


class ViewLeases:
    """The leases by which clients keep views open. `new_number` returns a number that no client can guess."""

    def __init__(self, new_number: Callable[[], int]) -> None:
        self._new_number = new_number
        self._owners: dict[int, int] = {}  # by lease, also before its view is open
        self._counts: Counter[int] = Counter()  # by owner
        self.open: dict[int, LeasedView] = {}  # by lease

    def reserve(self, owner: int) -> int:
        """The number of a new lease; 0: the owner has too many."""
        if self._counts[owner] >= LEASES_MAX - len(self._owners):
            return 0
        lease = self._new_number()
        self._owners[lease] = owner
        self._counts[owner] += 1
        return lease

    def grant(self, leases: Iterable[int], leased: LeasedView) -> None:
        for lease in leases:
            leased.read_ms[lease] = leased.opened_ms
            self.open[lease] = leased

    def release(self, lease: int) -> None:
        """End a lease that is reserved or granted."""
        owner = self._owners.pop(lease)
        self._counts[owner] -= 1
        if not self._counts[owner]:
            del self._counts[owner]
        leased = self.open.pop(lease, None)
        if leased is not None:
            del leased.read_ms[lease]
            if not leased.read_ms:
                leased.view.close()

    def expired(self, now_ms: int) -> list[int]:
        return [lease for lease, leased in self.open.items() if leased.has_expired(lease, now_ms)]
