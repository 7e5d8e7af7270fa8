"""Recognises a source that may lack rows that it had: its disks are older ones or a copy, or its shards were recovered
unsafely. Pure.

The mirror may have the only copy of acknowledged writes then. So it keeps its rows, and stops. While the source
remembers its recent changes, these show whether it has the mirror's newest one. Before a new copy replaces the rows,
the source must prove that without them: by its term log, or else by still having the mirror's newest row.
"""

from __future__ import annotations

import enum
from collections.abc import Sequence
from typing import Final, NamedTuple

from flotta_proto.flotta.mirror_pb2 import Progress, Term, TermLog
from flotta_proto.flotta.watch_pb2 import Change

from flotta_gateway.mirrors.replication.steps import has_part

LEAP_MIN: Final = (1 << 32) - (1 << 28)
"""An unsafe recovery raises a shard's revision by 2^32, from that of the survivor. This may lack many of the writes
that are here."""
_ADVICE: Final = "promote the mirror with --unsafe to keep its rows, or order a new copy to take those of the source"
UNPROVEN: Final = (
    f"the source cannot prove that it ever had the newest rows of this cluster, so its disks may be older: {_ADVICE}"
)
NOT_TAKEN_OVER: Final = f"the source has gone back to a state from before it took this table over: {_ADVICE}"


class Witness(NamedTuple):
    """A change that the mirror has copied. A source that had this change also had all earlier ones."""

    revision: int
    time_ms: int


class Lineage(enum.Enum):
    PROVEN = enum.auto()  # the source's log contains the change
    BRANCHED = enum.auto()  # the source has restarted since, from a log that ended before the change
    UNKNOWN = enum.auto()


def lineage_of(witness: Witness, log: TermLog) -> Lineage:
    """Decide from the term log whether the source's shard had a change.

    A source can only go back by a restart. The first leader after it has started later than the lost changes were made,
    and its term begins at or before their revisions. A leader that has been running since before the change rules out
    any restart up to its own term. Before a merge, the change may have been in a shard with other revisions.

    A shard's time may have been ahead of the clocks. Older disks set it back then, so a later leader seems to have
    started earlier. But a shard that had the change is never at a time before it."""
    if 0 < log.time_ms < witness.time_ms:
        return Lineage.BRANCHED
    is_own = [_had_all_keys(term, log) for term in log.terms]
    for term, own in zip(log.terms, is_own, strict=True):
        if own and term.leader_started_ms > witness.time_ms and term.first_revision <= witness.revision:
            return Lineage.BRANCHED
    for term, own in zip(reversed(log.terms), reversed(is_own), strict=True):
        if term.leader_started_ms <= witness.time_ms:
            return Lineage.PROVEN
        if not own:
            break
    return Lineage.UNKNOWN


def _had_all_keys(term: Term, log: TermLog) -> bool:
    count = term.shard_count
    return count > 0 and log.shard_count % count == 0 and log.shard_index % count == term.shard_index


def why_doubtful(at: Progress, revision: int) -> str:
    """Why a mirror's shard must not go on with a source whose shard is at this revision; empty if the revision does
    not tell against it."""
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
    """The same as `why_doubtful`, for the changes that the source tells from `newest_change` on."""
    if changes and (changes[0].revision, changes[0].time_ms) == (at.changed, at.changed_ms):
        return ""
    return f"the source has another change at revision {at.changed} than it had, as if its disks were a copy: {_ADVICE}"
