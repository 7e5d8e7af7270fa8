"""Values that the driver exchanges with `flotta_native.RaftHost`.

The driver is given a host and the `HostCodes` of that host's module. So it works alike with the threaded host, the
simulator's manual host and a fake of a test.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Literal

from flotta_native import Membership

from flotta_consensus.api import Members, RejectReason

MembershipChange = tuple[Literal["voter", "learner", "remove"], int]
"""The new status of a replica, and its id."""


HostPlan = tuple[int, int, int, int, int, int, bytes, Sequence[int], int]
"""The number of the first proposal that an `AnswerPlan` is for, then the fields of that plan."""


@dataclass(frozen=True, slots=True)
class HostCodes:
    """The host's numbers for kinds of entries, reasons and roles. The constants in `flotta_native.pyi` explain them."""

    apply_normal: int
    apply_told: int  # APPLY_ANSWERED
    apply_fast_path: int  # APPLY_FAST_PATH
    apply_run: int
    apply_conf: int
    apply_snapshot: int
    drop_reasons: Mapping[int, RejectReason]
    role_leader: int

    @classmethod
    def of(cls, module: Any) -> HostCodes:
        """The codes of `flotta_native`, or of a fake with the same names."""
        return cls(
            apply_normal=module.APPLY_NORMAL,
            apply_told=module.APPLY_ANSWERED,
            apply_fast_path=module.APPLY_FAST_PATH,
            apply_run=module.APPLY_RUN,
            apply_conf=module.APPLY_CONF,
            apply_snapshot=module.APPLY_SNAPSHOT,
            drop_reasons={
                getattr(module, f"DROP_{reason.name}"): reason
                for reason in RejectReason
                if reason is not RejectReason.CLOSED  # the host never drops a request for it
            },
            role_leader=module.ROLE_LEADER,
        )


def members_of(membership: Membership) -> Members:
    return Members(
        voters=tuple(sorted(membership.voters)),
        learners=tuple(sorted(membership.learners)),
        outgoing=tuple(sorted(membership.voters_outgoing)),
    )
