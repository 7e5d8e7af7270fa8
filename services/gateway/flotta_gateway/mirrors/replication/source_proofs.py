"""Gathers the evidence that the source once had the rows of a mirror's shard. `source_checks.py` judges it."""

from __future__ import annotations

from flotta_proto.flotta.mirror_pb2 import Progress, TermLog

from flotta_gateway.core.scans import Residue
from flotta_gateway.mirrors.failures import MirrorFailure, SourceDoubtful
from flotta_gateway.mirrors.replication.local_shard import LocalShard
from flotta_gateway.mirrors.replication.source_checks import (
    NOT_TAKEN_OVER,
    UNPROVEN,
    Lineage,
    Witness,
    lineage_of,
    newest_change,
    restarts_before_merges,
)
from flotta_gateway.mirrors.replication.source_shard import FollowedShard, check_history


def has_branched(at: Progress, keys: Residue, log: TermLog) -> bool:
    """Whether the term log speaks against the newest change that the shard with these keys has copied."""
    return bool(newest_change(at)) and lineage_of(Witness(at.changed, at.changed_ms, keys), log) is Lineage.BRANCHED


async def check_newest_row(source: FollowedShard, local: LocalShard, at: Progress, log: TermLog) -> None:
    """Raise SourceDoubtful if the term log speaks against the newest row here. That row stands in for the newest change
    if the source had forgotten its changes before the copy, and has had none since."""
    row = await local.newest_row(at.key)
    if row is None or lineage_of(Witness(row.version, row.update_time_ms), log) is not Lineage.BRANCHED:
        return
    if not await source.has_row(row):  # a restored row is older than all terms of its shard
        raise SourceDoubtful(UNPROVEN)


async def prove_rows(source: FollowedShard, local: LocalShard, at: Progress, end: bytes = b"") -> None:
    """Raise SourceDoubtful unless the source once had all rows of the shard here, which is at `at`. Only then a new
    copy loses nothing. `end`: only the keys before it count; empty: all."""
    log = await source.terms()
    revision = newest_change(at)
    change = Witness(revision, at.changed_ms, (local.index, source.num_shards))
    if (revision and await _terms_prove(change, log, local, end)) or await check_history(source, at):
        return
    row = await local.newest_row(end)
    if revision and lineage_of(change, log) is Lineage.BRANCHED:
        # An older row does not outweigh that: the lost changes may be deletions.
        is_proven = row is not None and row.version == revision and await source.has_row(row)
    elif row is None:
        return
    else:
        is_proven = await _terms_prove(Witness(row.version, row.update_time_ms), log, local, end)
        is_proven = is_proven or await source.has_row(row)
    if not is_proven:
        raise SourceDoubtful(UNPROVEN)


async def _terms_prove(witness: Witness, log: TermLog, local: LocalShard, end: bytes) -> bool:
    """A witness speaks only for the shard that made it. After merges, the rows here may come from several."""
    if lineage_of(witness, log) is not Lineage.PROVEN:
        return False
    restarts = restarts_before_merges(log, witness.time_ms)
    return not (restarts and await local.has_version_from(restarts, end))


async def prove_takeover(source: FollowedShard, local: LocalShard) -> None:
    """Raise SourceDoubtful unless the source's shard has ended its mirror, which it does after the last change of a
    planned move. Its coordinators' word is not enough: the shard may have been recovered since, or have older disks."""
    log = await source.terms()
    if not log.time_ms:
        raise MirrorFailure("a storage node of the source runs a release without rejoins: upgrade it")
    row = await local.newest_row(b"")  # its version exposes a source whose last promotion was an earlier one
    if not log.promoted_ms or (row is not None and row.version > await source.revision()):
        raise SourceDoubtful(NOT_TAKEN_OVER)
