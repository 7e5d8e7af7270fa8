"""Recognises a source that may lack rows that it had: its disks are older ones or a copy, or its shards were recovered
unsafely. Pure.

The mirror may have the only copy of acknowledged writes then. So it keeps its rows, and stops. While the source
remembers its recent changes, these show whether it has the mirror's newest one. Before a new copy replaces the rows,
the source must prove that without them: by its term log, or else by still having the mirror's newest row.
"""

from __future__ import annotations

import enum
from collections.abc import Sequence
from typing import Final

from flotta_cluster.term_logs import all_terms, complete_since_ms, had_all_keys, had_some_keys
from flotta_cluster.witnesses import witness_of
from flotta_proto.flotta.mirror_pb2 import Progress, TermLog, Witness
from flotta_proto.flotta.watch_pb2 import Change, Row

from flotta_gateway.core.scans import Residue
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


class Lineage(enum.Enum):
    PROVEN = enum.auto()  # the source's log contains the witness
    BRANCHED = enum.auto()  # the source has restarted since, from a log that ended before it
    UNKNOWN = enum.auto()


def lineage_of(witness: Witness, log: TermLog) -> Lineage:
    """Decide from the term log whether the source's shard had a witness's revision at its time.

    A source can only go back by a restart. The first leader after it has started later than the lost changes were made,
    and its term begins at or before their revisions. Splits and merges never lower the revision of a key, so this holds
    for every shard that has had some of the witness's keys. Other shards have unrelated revisions.

    A shard's time may have been ahead of the clocks. Older disks set it back then, so a later leader seems to have
    started earlier. But a shard that had a change is never at a time before it."""
    has_keys = witness.shard_count > 0
    if not witness.time_ms or (has_keys and not had_some_keys(witness, log.shard_index, log.shard_count)):
        return Lineage.UNKNOWN
    if 0 < log.time_ms < witness.time_ms:
        return Lineage.UNKNOWN if witness.observed else Lineage.BRANCHED
    for term in all_terms(log):
        had_its_keys = has_keys and had_some_keys(term, witness.shard_index, witness.shard_count)
        is_related = had_all_keys(term, log) or had_its_keys
        if is_related and term.leader_started_ms > witness.time_ms and term.first_revision <= witness.revision:
            return Lineage.BRANCHED
    if has_keys and not had_all_keys(witness, log) and not had_all_keys(log.merged, log):
        return Lineage.UNKNOWN  # its shard has merged since, and the merge has kept no logs
    since_ms = complete_since_ms(log)
    return Lineage.PROVEN if since_ms is not None and since_ms <= witness.time_ms else Lineage.UNKNOWN


def lineage_of_row(row: Row, log: TermLog) -> Lineage:
    """The same for the newest row of a mirror's shard. The logs of merged shards are left out: they would prove the
    row, but not the later deletions."""
    own = TermLog(terms=log.terms, shard_index=log.shard_index, shard_count=log.shard_count, time_ms=log.time_ms)
    return lineage_of(Witness(revision=row.version, time_ms=row.update_time_ms), own)


def lineages_of(at: Progress, keys: Residue, log: TermLog) -> set[Lineage]:
    """The verdicts on all witnesses of the mirror's shard with these keys."""
    return {lineage_of(witness, log) for witness in at.witnesses or [witness_of(at, *keys)]}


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
    """The same as `why_doubtful`, for the changes that the source returns from `newest_change` on."""
    if changes and (changes[0].revision, changes[0].time_ms) == (at.changed, at.changed_ms):
        return ""
    return f"the source now has a different change at revision {at.changed}, as if its disks were a copy: {_ADVICE}"
