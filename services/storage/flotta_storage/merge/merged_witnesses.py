"""Carries the witnesses of a mirror's shards (`core/mirror_progress.py`) through their merge.

The merged shard is copied again, and its source must first prove that it had all that each shard had copied. Rows
cannot show that for deletions. Shards take no steps while they merge, so their witnesses do not change meanwhile.

Invariant: the witnesses cover all keys of the merged shard. Those that are unknown have no time, and prove nothing.
"""

from __future__ import annotations

import asyncio
from typing import Final

from flotta_proto.flotta.mirror_pb2 import Witness

from flotta_storage.core.open_merges import OpenMerge
from flotta_storage.merge.merged_terms import LOGS_AT_ONCE, AskPage
from flotta_storage.replicas.replica_table import Replica

WITNESSES_MAX: Final = 1024  # about 20 KiB, which every child of the shard inherits


async def collect_witnesses(target: Replica, open_merge: OpenMerge, ask_page: AskPage) -> list[bytes]:
    """The serialised witnesses for a merge whose sources are copied whole; empty unless the target follows a source.
    The keys are unavailable meanwhile, so this does not wait for a source that has failed."""
    progress = target.mirror_progress()
    if progress is None or progress.ended_ms:
        return []
    count = open_merge.shard_count
    unknown = Witness(shard_index=open_merge.sources[0].shard_index % count, shard_count=count).SerializeToString()
    witnesses = set(target.witnesses())
    for first in range(0, len(open_merge.sources), LOGS_AT_ONCE):
        sources = open_merge.sources[first : first + LOGS_AT_ONCE]
        for page in await asyncio.gather(*(ask_page(source, False) for source in sources)):
            if page is None or not page.witnesses or len(witnesses) + len(page.witnesses) > WITNESSES_MAX:
                return sorted({*witnesses, unknown})
            witnesses.update(page.witnesses)
    return sorted(witnesses)
