"""Gathers the evidence that the source once had the rows of a mirror's shard. `source_checks.py` judges it."""

from __future__ import annotations

from flotta_cluster.witnesses import witness_of
from flotta_proto.flotta.mirror_pb2 import Progress, TermLog

from flotta_gateway.core.mirror_failures import MirrorFailure, SourceDoubtful
from flotta_gateway.core.scans import Residue
from flotta_gateway.mirrors.replication.local_shard import LocalShard
from flotta_gateway.mirrors.replication.source_checks import (
    NOT_TAKEN_OVER,
    UNPROVEN,
    Lineage,
    lineage_of,
    lineage_of_row,
    lineages_of,
    newest_change,
)
from flotta_gateway.mirrors.replication.source_shard import FollowedShard, check_history


def has_branched(at: Progress, keys: Residue, log: TermLog) -> bool:
    """Whether the term log speaks against a witness of the shard with these keys."""
    return Lineage.BRANCHED in lineages_of(at, keys, log)


async def observe_revision(source: FollowedShard, keys: Residue, at: Progress, revision: int) -> int:
    """The time that makes a witness of `revision`, to which a shard that knows no change is about to advance from
    `at`. 0: there is none. Raises SourceDoubtful if the term log speaks against the witness that it replaces."""
    is_new_copy = not (at.whole or at.key)
    if at.changed or revision == at.revision or not (at.changed_ms or is_new_copy):
        return at.changed_ms
    log = await source.terms()
    earlier = Lineage.PROVEN if is_new_copy else lineage_of(witness_of(at, *keys), log)
    if earlier is Lineage.BRANCHED:
        raise SourceDoubtful(UNPROVEN)
    # A term that is not recorded yet may get the start time of the next leader, which would look like a rollback.
    if earlier is Lineage.UNKNOWN or not log.terms or not log.terms[-1].logged_revision:
        return 0
    witness = witness_of(Progress(revision=revision, changed_ms=log.time_ms), *keys)
    return log.time_ms if lineage_of(witness, log) is Lineage.PROVEN else 0


async def check_newest_row(source: FollowedShard, local: LocalShard, at: Progress, log: TermLog) -> None:
    """Raise SourceDoubtful if the term log speaks against the newest row here. That row stands in for the newest change
    if the source had forgotten its changes before the copy, and has had none since."""
    row = await local.newest_row(at.key)
    if row is None or lineage_of_row(row, log) is not Lineage.BRANCHED:
        return
    if not await source.has_row(row):  # a restored row is older than all terms of its shard
        raise SourceDoubtful(UNPROVEN)


async def prove_rows(source: FollowedShard, local: LocalShard, at: Progress, end: bytes = b"") -> None:
    """Raise SourceDoubtful unless the source once had all rows of the shard here, which is at `at`. Only then a new
    copy loses nothing. `end`: only the keys before it count; empty: all."""
    log = await source.terms()
    lineages = lineages_of(at, (local.index, source.num_shards), log)
    if lineages == {Lineage.PROVEN} or await check_history(source, at):
        return
    row = await local.newest_row(end)
    if Lineage.BRANCHED in lineages:  # an older row does not outweigh that: the lost changes may be deletions
        is_proven = row is not None and row.version == newest_change(at) and await source.has_row(row)
    elif row is None:
        return
    else:
        is_proven = lineage_of_row(row, log) is Lineage.PROVEN or await source.has_row(row)
    if not is_proven:
        raise SourceDoubtful(UNPROVEN)


async def prove_takeover(source: FollowedShard, local: LocalShard) -> None:
    """Raise SourceDoubtful unless the source's shard has ended its mirror, which it does after the last change of a
    planned move. Its coordinators' word is not enough: the shard may have been recovered since, or have older disks."""
    log = await source.terms()
    if not log.time_ms:
        raise MirrorFailure("a storage node of the source runs a release without rejoins: upgrade it")
    row = await local.newest_row(b"")  # its version exposes a source whose last promotion was an earlier one
    if not log.promoted_ms or (row is not None and row.version > await source.revision()):
        raise SourceDoubtful(NOT_TAKEN_OVER)
