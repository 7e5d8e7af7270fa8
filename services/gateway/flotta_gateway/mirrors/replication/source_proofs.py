"""Proves that the source once had the rows of a mirror's shard, before an automatic copy replaces them."""

from __future__ import annotations

from flotta_proto.flotta.mirror_pb2 import Progress

from flotta_gateway.core.mirror_failures import SourceDoubtful
from flotta_gateway.mirrors.replication.local_shard import LocalShard
from flotta_gateway.mirrors.replication.source_checks import (
    NOT_TAKEN_OVER,
    UNPROVEN,
    has_run_since,
    newest_change,
)
from flotta_gateway.mirrors.replication.source_lineage import SourceLineage
from flotta_gateway.mirrors.replication.source_shard import FollowedShard, check_history


async def prove_rows(
    source: FollowedShard, local: LocalShard, lineage: SourceLineage, at: Progress, end: bytes = b""
) -> None:
    """Raise SourceDoubtful unless the source once had all rows of the shard here, which is at `at`. `end`: only the
    keys before it count; empty: all. Rows without a witness need the source to have the newest of them."""
    log = await lineage.verify()
    if lineage.witness is not None or await check_history(source, at):
        return
    revision = newest_change(at)
    if revision and has_run_since(log, at.changed_ms):
        is_proven = True
    else:
        row = await local.newest_row(end, without=lineage.witnesses)
        is_proven = row is None or has_run_since(log, row.update_time_ms) or await source.has_row(row)
    if not is_proven:
        raise SourceDoubtful(UNPROVEN)


async def prove_takeover(source: FollowedShard, local: LocalShard) -> None:
    """Raise SourceDoubtful unless the source's shard has ended its mirror, which it does after the last change of a
    planned move. Its coordinators' word is not enough: the shard may have been recovered since, or have older disks."""
    log = await source.terms()
    row = await local.newest_row(b"")  # its version exposes a source whose last promotion was an earlier one
    if not log.promoted_ms or (row is not None and row.version > await source.revision()):
        raise SourceDoubtful(NOT_TAKEN_OVER)
