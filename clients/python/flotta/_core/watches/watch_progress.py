"""A watch's progress: which changes it has delivered, and where the next stream resumes.

Invariants:
- The position covers a change only once the change was delivered to the program.
- A chunked change is delivered whole. If the connection is lost between two chunks, it is sent again.
- The position has each key in exactly one shard. One message replaces a shard that has split with its successors.
- Existing rows are delivered in chunks. If the connection is lost before all of them have arrived, they are all sent
  again. If some were already delivered, a change that clears the prefix comes first.
- An exception at any line loses and repeats nothing. A message is stored in one assignment, and a change is delivered
  by counting it in `given`, which the caller resets if the change did not reach the program.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from flotta_cluster.hashing import has_tags
from flotta_cluster.ranges import after_prefix, bounds_of
from flotta_proto.flotta import watch_pb2 as pb
from google.protobuf.message import DecodeError

from flotta.changes import Change
from flotta.errors import InvalidArgumentError

_Shard = tuple[int, int]
"""Index and count."""
_NOT_WRITTEN = (-1, b"")


class Place(NamedTuple):
    """A watch's position: the cluster, the table, and the revision of each shard."""

    cluster_id: str
    table_id: str
    revisions: dict[_Shard, int]


class _Batch(NamedTuple):
    """The changes of one message, and the state of the watch around them."""

    source: object  # identifies the message
    first: int  # how many changes were given before
    changes: list[Change]
    before: Place  # moves on as the changes are given, one change behind
    after: Place
    pieces: dict[_Shard, list[pb.Change]]  # of changes whose last piece has not come yet
    has_rows: bool = False  # whether any present rows came so far
    must_clear: bool = False


class WatchProgress:
    """Turns a watch's responses into changes, and tracks the position to resume from.

    `after`: the token to resume from. `present`: the existing rows come first.
    """

    def __init__(self, table: str, prefix: bytes = b"", *, after: bytes | None = None, present: bool = False) -> None:
        if present and after is not None:
            raise InvalidArgumentError("present and after are mutually exclusive: pass only one")
        self.table = table
        self.given = 0
        self.prefix = prefix
        self._present = present
        start = pb.Position() if after is None else _position_in(after)
        place = Place(start.cluster_id, start.table_id, {_shard_of(shard): shard.revision for shard in start.shards})
        self._batch = _Batch(None, 0, [], place, place, {})
        self._written: dict[_Shard, tuple[int, bytes]] = {}  # the parts of the last token, each with its revision

    @property
    def is_whole(self) -> bool:
        """Whether the watch has a position. If it began with the existing rows, this means that all of them were
        delivered."""
        batch = self._batch
        return bool((batch.after if self.given - batch.first == len(batch.changes) else batch.before).revisions)

    @property
    def token(self) -> bytes:
        """The position up to which all changes were delivered; empty if there is none yet."""
        batch = self._batch
        known = self._written
        count = min(self.given - batch.first, len(batch.changes))
        cluster_id, table_id, revisions = batch.after if count == len(batch.changes) else batch.before
        if not revisions:
            return b""
        if 0 < count < len(batch.changes):
            revisions = revisions | _moved_by(batch.changes[count - 1])
        for shard, revision in revisions.items():
            if known.get(shard, _NOT_WRITTEN)[0] != revision:
                shard_position = pb.ShardPosition(shard_index=shard[0], shard_count=shard[1], revision=revision)
                known[shard] = revision, pb.Position(shards=(shard_position,)).SerializeToString()
        origin = pb.Position(cluster_id=cluster_id, table_id=table_id).SerializeToString()
        return origin + b"".join([known[shard][1] for shard in revisions])  # protobuf merges the parts

    def position(self) -> Place:
        """Call this when all changes that came were given out."""
        return self._batch.after._replace(revisions=self._batch.after.revisions.copy())

    def request(self) -> pb.WatchRequest:
        """The request for everything that is still to be delivered. Call this when all changes received so far have
        been handed out."""
        batch = self._batch
        self._batch = batch._replace(source=None, pieces={}, must_clear=batch.has_rows and not self.is_whole)
        request = pb.WatchRequest(table=self.table, prefix=self.prefix, follows_splits=True)
        if self.is_whole:
            request.after.MergeFromString(self.token)
        else:
            request.present = self._present
        return request

    def take(self, response: pb.WatchResponse, source: object = None) -> None:
        """Take a message of the gateway, once all changes were given out; `next` then gives its changes. A message with
        the same `source` as the last one is ignored."""
        last = self._batch
        reached = response.position
        if source is not None and source is last.source:
            return
        cluster_id = reached.cluster_id or last.after.cluster_id
        table_id = reached.table_id or last.after.table_id
        changes = [_of_rows(cleared=[(self.prefix, after_prefix(self.prefix) or None)])] if last.must_clear else []
        pieces = last.pieces.copy()
        tags = has_tags(table_id)
        for piece in response.changes:
            if piece.more and piece.revision:  # present rows need not wait for each other
                pieces[_shard_of(piece)] = [*pieces.get(_shard_of(piece), ()), piece]
            else:
                changes.append(self._change([*pieces.pop(_shard_of(piece), ()), piece] if pieces else (piece,), tags))
        if self._present and not self.is_whole and reached.shards:
            changes.append(_of_rows())  # signals that all existing rows were delivered
        revisions = last.after.revisions.copy()
        revisions |= {
            (change.shard_index, change.shard_count): change.revision for change in changes if change.revision
        }
        revisions |= {_shard_of(shard): shard.revision for shard in reached.shards if _shard_of(shard) not in pieces}
        if len(revisions) > len(last.after.revisions):  # a shard that splits keeps its index, with a greater count
            counts = dict(sorted(revisions))
            revisions = {(index, count): at for (index, count), at in revisions.items() if counts[index] == count}
        has_rows = last.has_rows or (bool(changes) and not self.is_whole)
        before = last.after._replace(revisions=last.after.revisions.copy())
        self._batch = _Batch(
            source, self.given, changes, before, Place(cluster_id, table_id, revisions), pieces, has_rows
        )

    def next(self) -> Change | None:
        """The next change to deliver, or None if none is ready."""
        batch = self._batch
        count = self.given - batch.first
        if count == len(batch.changes):
            return None
        if count:  # the program has asked again, so it has got that one
            batch.before.revisions.update(_moved_by(batch.changes[count - 1]))
        self.given += 1
        return batch.changes[count]

    def _change(self, pieces: Sequence[pb.Change], tags: bool) -> Change:
        rows: list[tuple[bytes, bytes | None]] = []
        cleared: list[tuple[bytes, bytes | None]] = []
        for piece in pieces:
            rows += [(row.key, None if row.deleted else row.value) for row in piece.rows]
            for cleared_range in piece.cleared:
                low, high = bounds_of(self.prefix, cleared_range.start, cleared_range.end)
                if not high or low < high:
                    cleared.append((low, high or None))
        last = pieces[-1]
        return Change(
            revision=last.revision,
            time_ms=last.time_ms,
            rows=rows,
            cleared=cleared,
            shard_index=last.shard_index,
            shard_count=last.shard_count or 1,
            _has_tags=tags,
            _times=[
                (row.version, row.create_time_ms, row.update_time_ms, row.expire_time_ms)
                for piece in pieces
                for row in piece.rows
            ],
        )


def _of_rows(cleared: Sequence[tuple[bytes, bytes | None]] = ()) -> Change:
    """A change without rows: it clears ranges, or signals that all existing rows were delivered."""
    return Change(revision=0, time_ms=0, rows=[], cleared=[*cleared])


def _moved_by(change: Change) -> dict[_Shard, int]:
    return {(change.shard_index, change.shard_count): change.revision} if change.revision else {}


def _shard_of(message: pb.Change | pb.ShardPosition) -> _Shard:
    return message.shard_index, message.shard_count


def _position_in(token: bytes) -> pb.Position:
    if not token:
        raise InvalidArgumentError(
            "after is empty: that watch ended before it delivered all existing rows; start again with present=True"
        )
    try:
        position = pb.Position.FromString(token)
    except DecodeError as error:
        raise InvalidArgumentError("after is not the token of a watch") from error
    if not (position.cluster_id and position.table_id and position.shards):
        raise InvalidArgumentError("after is not the token of a watch")
    return position
