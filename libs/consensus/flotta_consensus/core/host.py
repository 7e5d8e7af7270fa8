"""Values that the driver exchanges with `flotta_native.RaftHost`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, Literal

import flotta_native
from flotta_native import Membership

from flotta_consensus.api import Members, RejectReason

MembershipChange = tuple[Literal["voter", "learner", "remove"], int]
"""The new status of a replica, and its id."""


HostPlan = tuple[int, int, int, int, int, int, bytes, Sequence[int], int]
"""The number of the first proposal that an `AnswerPlan` is for, then the fields of that plan."""


DROP_REASONS: Final[Mapping[int, RejectReason]] = {
    getattr(flotta_native, f"DROP_{reason.name}"): reason
    for reason in RejectReason
    if reason is not RejectReason.CLOSED  # the host never drops a request for it
}


def members_of(membership: Membership) -> Members:
    return Members(
        voters=tuple(sorted(membership.voters)),
        learners=tuple(sorted(membership.learners)),
        outgoing=tuple(sorted(membership.voters_outgoing)),
    )
