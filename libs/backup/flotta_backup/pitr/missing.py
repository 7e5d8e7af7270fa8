"""Finds changes that an archive has lost since the last full backup of their shard. Pure.

Earlier gaps are left out: they may be of changes that the archive never had, after which a shard goes on with a full
backup.
"""

from __future__ import annotations

from collections.abc import Iterable

from flotta_proto.flotta.archive_pb2 import ShardBlock

from flotta_backup.format.manifest import Manifest
from flotta_backup.format.names import ShardKey
from flotta_backup.pitr.archived_shard import BlockSpan


class MissingChanges:
    """Give it all blocks, in any order."""

    def __init__(self) -> None:
        self._spans: dict[ShardKey, list[BlockSpan]] = {}

    def add(self, block: ShardBlock) -> None:
        spans = self._spans.setdefault(ShardKey(block.table_id, block.shard_index, block.shard_count), [])
        if spans and spans[-1].after <= block.after <= spans[-1].upto <= block.upto:
            last = spans.pop()
            spans.append(
                BlockSpan(last.after, block.upto, last.first_ms or block.first_ms, block.last_ms or last.last_ms)
            )
        else:
            spans.append(BlockSpan(block.after, block.upto, block.first_ms, block.last_ms))

    def periods(self, fulls: Iterable[Manifest]) -> list[tuple[str, int, int]]:
        """Table, begin and end of each. `fulls`: the full backups that changes must continue."""
        found, revisions, names = set(), dict[ShardKey, list[int]](), dict[str, str]()
        for made in fulls:
            for table in made.tables:
                names[table.table_id] = table.name
                for shard in table.shards:
                    key = ShardKey(table.table_id, shard.shard_index, shard.shard_count)
                    revisions.setdefault(key, []).append(shard.revision)
        for key, saved in revisions.items():
            reached, last_ms = min(saved), 0
            for span in sorted(self._spans.get(key, ())):
                begun_anew = any(reached < revision and span.after <= revision for revision in saved)
                if span.after > reached and not begun_anew:
                    found.add((names[key.table_id], last_ms or span.first_ms, span.first_ms))
                if span.upto > reached:
                    reached, last_ms = span.upto, span.last_ms
        return sorted(found)
