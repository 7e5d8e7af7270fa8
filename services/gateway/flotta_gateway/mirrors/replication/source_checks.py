"""Recognises a source that may lack rows that it had: its disks are older ones or a copy, or its shards were recovered
unsafely. Pure.

The mirror may have the only copy of acknowledged writes then. So it keeps its rows, and stops. `source_lineage.py` has
the proof that a mirror needs to continue. These checks add what it cannot see, and serve rows without a witness.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from flotta_cluster.witnesses import has_all_keys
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


def has_restarted_before(log: TermLog, revision: int, time_ms: int) -> bool:
    """Whether a source of a release up to 0.9.0 shows that it lost the change with this revision and time: a leader
    that started after the change began its term at or before it."""
    own_terms = (term for term in log.terms if has_all_keys(term, log.shard_index, log.shard_count))
    return any(term.leader_started_ms > time_ms and term.first_revision <= revision for term in own_terms)


def has_lost_change(log: TermLog, at: Progress) -> bool:
    """Whether the source's terms show that it has lost the newest change of a mirror's shard."""
    return bool(newest_change(at)) and has_restarted_before(log, at.changed, at.changed_ms)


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
