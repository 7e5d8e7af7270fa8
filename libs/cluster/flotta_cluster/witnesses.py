"""Compares the witnesses of a mirror's shard with classes of keys, and with the term log of its source. Pure.

A witness names a point in the source's history: a revision, and the random id of the term that covers it.
"""

from __future__ import annotations

from collections.abc import Iterable
from math import gcd

from flotta_proto.flotta.mirror_pb2 import Term, TermLog, Witness


def has_all_keys(earlier: Witness | Term, shard_index: int, shard_count: int) -> bool:
    """Whether the shard had every key of this class back then."""
    count = earlier.shard_count
    return count > 0 and shard_count % count == 0 and shard_index % count == earlier.shard_index


def has_some_keys(witness: Witness, shard_index: int, shard_count: int) -> bool:
    """Whether the witness is about any key of this class."""
    return (witness.shard_index - shard_index) % gcd(witness.shard_count, shard_count) == 0


def shows_all(log: TermLog, witnesses: Iterable[Witness]) -> bool:
    """Whether the history of the source's shard contains each witness that is about some of its keys."""
    last_revisions: dict[int, int] = {}
    for term in log.named:
        last_revisions[term.term_id] = max(term.last_revision, last_revisions.get(term.term_id, 0))
    related = (witness for witness in witnesses if has_some_keys(witness, log.shard_index, log.shard_count))
    return all(witness.revision <= last_revisions.get(witness.term_id, -1) for witness in related)
