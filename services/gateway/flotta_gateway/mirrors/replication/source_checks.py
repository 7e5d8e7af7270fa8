"""Recognises a source that may lack rows that it had: its disks are older ones or a copy, or its shards were recovered
unsafely. Pure.

The mirror may have the only copy of acknowledged writes then. So it keeps its rows, and stops. `source_lineage.py` has
the proof that a mirror needs to continue. These checks add what it cannot see, and serve rows without a witness.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from flotta_proto.flotta.mirror_pb2 import Progress, TermLog
from flotta_proto.flotta.watch_pb2 import Change

from flotta_gateway.mirrors.replication.steps import has_part

LEAP_MIN: Final = (1 << 32) - (1 << 28)
"""An unsafe recovery raises a shard's revision by 2^32, from that of the survivor. This may lack many of the writes
that are here."""
_ADVICE: Final = (
    "promote the mirror with --unsafe to keep its rows, or request a new copy to replace them with the source's"
)
UNPROVEN: Final = (
    f"the source cannot prove that it ever had the newest rows of this cluster, so its disks may be older: {_ADVICE}"
)
NOT_TAKEN_OVER: Final = f"the source has gone back to a state from before it took this table over: {_ADVICE}"

TOO_OLD: Final = "the source runs a release before 0.10.0, which a mirror cannot follow safely: upgrade the source"


def is_before_0_10(log: TermLog) -> bool:
    """Whether a node of a release before 0.10.0 has answered. Later ones name their terms. While their upgrade is
    held, they list only the running leader, with a term that no entry has recorded after its start."""
    if log.named:
        return False
    return len(log.terms) != 1 or log.terms[0].first_revision != log.terms[0].logged_revision


def has_run_since(log: TermLog, time_ms: int) -> bool:
    """Whether the leader of the source has been running since a time, so that its disks cannot be older. Earlier
    terms prove nothing, because such a log may lack the term that followed a rollback. Older disks may set the
    shard's time back, and with it the leader's start."""
    is_set_back = 0 < log.time_ms < time_ms
    return bool(log.terms) and not is_set_back and log.terms[-1].leader_started_ms <= time_ms


def why_doubtful(at: Progress, revision: int) -> str:
    """Why a mirror's shard must not continue with a source whose shard is at this revision; empty if the revision does
    not rule it out."""
    known = max(at.revision, at.changed)
    if revision < known:
        return f"the source has gone back from revision {known} to {revision}, as if its disks were older: {_ADVICE}"
    if at.revision and revision - at.revision >= LEAP_MIN:
        return f"the source was recovered unsafely, and may lack writes that are here: {_ADVICE}"
    return ""


def newest_change(at: Progress) -> int:
    """The revision of the newest change that is here, to ask for it again; 0: there is none, or only a part of it."""
    return 0 if has_part(at) else at.changed


def why_other_history(at: Progress, changes: Sequence[Change]) -> str:
    """Why the changes that the source returns from `newest_change` on are of another history; empty if they fit."""
    if changes and (changes[0].revision, changes[0].time_ms) == (at.changed, at.changed_ms):
        return ""
    return f"the source now has a different change at revision {at.changed}, as if its disks were a copy: {_ADVICE}"
