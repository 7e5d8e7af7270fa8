"""Reads a shard's term log: which keys its terms had, and how far back it shows every restart. Pure.

Storage nodes need this to carry the logs through a merge, and a mirror's gateway to judge them.
"""

from __future__ import annotations

from math import gcd

from flotta_proto.flotta.mirror_pb2 import MergedTerms, Term, TermLog, Witness


def had_all_keys(earlier: Term | MergedTerms | Witness, log: TermLog) -> bool:
    """Whether the shard had all of its present keys back then."""
    count = earlier.shard_count
    return count > 0 and log.shard_count % count == 0 and log.shard_index % count == earlier.shard_index


def had_some_keys(earlier: Term | Witness, shard_index: int, shard_count: int) -> bool:
    """Whether the earlier shard had any key of this one."""
    count = earlier.shard_count
    return count > 0 and (earlier.shard_index - shard_index) % gcd(count, shard_count) == 0


def all_terms(log: TermLog) -> list[Term]:
    """Those of the shard, and of the shards that were merged into it. A term may be there twice."""
    return [*log.terms, *log.merged.terms]


def complete_since_ms(log: TermLog) -> int | None:
    """The log has every term that had keys of the shard, and whose leader started after this time. None: it is empty.

    A leader that has been running since some time rules out any restart from then up to its own term. The shard's own
    terms go back only to a merge, because they do not show the restarts of the other shards. `merged` has those."""
    starts_ms = []
    for term in reversed(log.terms):
        starts_ms.append(term.leader_started_ms)
        if term.first_revision <= log.merged.revision and had_all_keys(log.merged, log):
            starts_ms.append(log.merged.since_ms)
        if not had_all_keys(term, log):
            break
    return min(starts_ms, default=None)
