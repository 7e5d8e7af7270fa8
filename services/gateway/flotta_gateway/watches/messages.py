"""Makes the serialised messages of watches, except those with present rows. A message has about `MESSAGE_BYTES` at
most, or one larger row."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

from flotta_proto.flotta.watch_pb2 import Change, Position, ShardPosition, WatchResponse

from flotta_gateway.core.scans import Residue
from flotta_gateway.watches.batches import without_rows

MESSAGE_BYTES: Final = 1 << 20


def position_message(revisions: Mapping[Residue, int], cluster_id: str = "", table_id: str = "") -> bytes:
    """A message without changes. The first such message of a watch also names the cluster and the table."""
    shards = (ShardPosition(shard_index=index, shard_count=count, revision=revision)
              for (index, count), revision in revisions.items())  # fmt: skip
    position = Position(cluster_id=cluster_id, table_id=table_id, shards=shards)
    return WatchResponse(position=position).SerializeToString()


def change_messages(residue: Residue, changes: Sequence[Change], upto: int) -> list[bytes]:
    """Messages with all these changes of a shard. Only the last one moves the position, so that a client that gets only
    some of them resumes before them."""
    index, count = residue
    position = Position(shards=(ShardPosition(shard_index=index, shard_count=count, revision=upto),))
    whole = WatchResponse(changes=changes, position=position).SerializeToString()
    if len(whole) <= MESSAGE_BYTES or (len(changes) == 1 and len(changes[0].rows) == 1):
        return [whole]
    messages = []
    response = WatchResponse()
    size = 0
    for piece in _pieces(changes):
        piece_bytes = piece.ByteSize()
        if size and size + piece_bytes > MESSAGE_BYTES:
            messages.append(response.SerializeToString())
            response = WatchResponse()
            size = 0
        response.changes.append(piece)
        size += piece_bytes
    response.position.CopyFrom(position)
    messages.append(response.SerializeToString())
    return messages


def _pieces(changes: Iterable[Change]) -> Iterator[Change]:
    """The changes, of which the large ones are in several pieces."""
    for change in changes:
        if change.ByteSize() <= MESSAGE_BYTES:
            yield change
            continue
        piece = without_rows(change)
        size = 0
        piece.cleared.extend(change.cleared)
        for row in change.rows:
            row_bytes = row.ByteSize()
            if size and size + row_bytes > MESSAGE_BYTES:
                piece.more = True
                yield piece
                piece = without_rows(change)
                size = 0
            piece.rows.append(row)
            size += row_bytes
        yield piece
