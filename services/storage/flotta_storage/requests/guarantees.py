"""The guarantee that a read asks for, and what this replica has to do for it. Pure.

STRONG: a read barrier. SESSION: the state must have the session's revision, if need be after a barrier. BOUNDED: the
newest completed barrier must have begun within the bound; otherwise there is a new one. EVENTUAL: the state as it is.
A SESSION read may have a bound, too.
"""

from __future__ import annotations

import enum
from dataclasses import dataclass
from typing import Final

from flotta_native import RequestRules


class ReadConsistency(enum.IntEnum):
    """Guarantees of reads, from the strongest to the weakest."""

    LINEARIZABLE = 1
    SESSION = 2
    BOUNDED = 3
    EVENTUAL = 4


@dataclass(frozen=True, slots=True)
class Demand:
    """The consistency that a read asks for. A field is 0 if the read does not ask for it."""

    guarantee: ReadConsistency
    session_revision: int = 0
    max_staleness_ms: int = 0

    def met_locally(self, applied_revision: int, last_barrier_ms: int | None, now_ms: int) -> bool:
        """Whether the state as it is can answer. `last_barrier_ms`: when the newest completed barrier began, on the
        clock of `now_ms`."""
        staleness_ms = None if last_barrier_ms is None else max(0, now_ms - last_barrier_ms)
        fields = (self.guarantee, self.session_revision, self.max_staleness_ms)
        return RequestRules.meets_demand(fields, applied_revision, staleness_ms)


STRONG: Final = Demand(ReadConsistency.LINEARIZABLE)


def demand(consistency: int, read_mode: int, max_staleness_ms: int, session_revision: int) -> Demand:
    """The weakest guarantee that fulfils the fields of a request. STRONG if neither consistency nor read mode is set,
    and for READ_YOUR_WRITES without the session's revision."""
    guarantee, revision, staleness_ms, _ = RequestRules.demand(
        consistency, read_mode, max_staleness_ms, session_revision
    )
    return STRONG if guarantee == STRONG.guarantee else Demand(ReadConsistency(guarantee), revision, staleness_ms)
