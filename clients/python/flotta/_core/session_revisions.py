"""The highest revision of each shard that a session has written or read. Any replica that has reached it may answer
the session's next read.

Invariants:
- An EVENTUAL read of a shard without a known revision becomes STRONG. A gap in what is known therefore costs a slower
  read, never an older answer.
- All revisions belong to one table and one number of shards, which decide the shard of a key. The first revision of
  another table id or another number replaces them all. Gateways compare the number with their own, too.
- The revision of a shard is dropped after a write of unknown outcome, after an answer about its rows that has no
  revision, and when the shard says that it has not reached that revision.
"""

from __future__ import annotations

import threading
from collections.abc import Iterable

from flotta_cluster.hashing import shard_name, table_key_hash, table_of
from flotta_proto.kvdb import gateway_pb2 as pb
from flotta_proto.kvdb.gateway_pb2 import Status

from flotta._core.messages import Request, Response

_DATA_DEPENDENT = (Status.OK, Status.NOT_FOUND, Status.ALREADY_EXISTS, Status.VERSION_MISMATCH)
"""Codes of answers that depend on the rows of the shard."""


class SessionRevisions:
    """The revisions that one session knows. Safe for threads."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._table_id = ""
        self._shards = 0
        self._revisions: dict[int, int] = {}  # by the index of the shard

    def prepare(self, requests: Iterable[Request]) -> None:
        """Let each EVENTUAL read of a batch see what the session has seen. A read after a write of its key in the same
        batch becomes STRONG, because the revision of that write is not known yet."""
        written: set[bytes] = set()
        for request in requests:
            if not isinstance(request, pb.GetRequest):
                written.add(request.key)
            elif request.key in written:
                make_strong(request)
            elif request.options.consistency != pb.STRONG:
                self._require_seen(request)

    def is_ahead(self, request: Request, response: Response) -> bool:
        """Take note of a response. True: the shard has not reached the session's revision, and the request, STRONG now,
        is to be sent again."""
        code = response.status.code
        count = response.shard_count
        revision = response.revision
        if code in (Status.TIMEOUT, Status.INTERNAL) and not isinstance(request, pb.GetRequest):
            self.forget(request.key)
        if code in _DATA_DEPENDENT:
            table_id = table_of(response.status.shard_id)
            index = table_key_hash(table_id, request.key) % (count or 1)
            if not count or not revision or response.status.shard_id != shard_name(table_id, index):
                # The response has no revision, or the number of shards changed while the request was in flight.
                self.forget(request.key)
            else:
                self._record(table_id, count, index, revision)
        if not isinstance(request, pb.GetRequest) or request.options.read_mode != pb.READ_YOUR_WRITES:
            return False
        if code != Status.PRECONDITION_FAILED:
            return False
        self.forget(request.key)
        make_strong(request)
        return True

    def forget(self, key: bytes) -> None:
        """Make the next read of the key's shard STRONG."""
        with self._lock:
            if self._shards:
                self._revisions.pop(self._index(key), None)

    def _require_seen(self, request: pb.GetRequest) -> None:
        with self._lock:
            revision = self._revisions.get(self._index(request.key), 0) if self._shards else 0
            if revision:
                options = request.options
                options.read_mode = pb.READ_YOUR_WRITES
                options.session_revision = revision
                options.session_shard_count = self._shards
            else:
                make_strong(request)

    def _record(self, table_id: str, shards: int, index: int, revision: int) -> None:
        with self._lock:
            if (table_id, shards) != (self._table_id, self._shards):
                self._table_id = table_id
                self._shards = shards
                self._revisions.clear()
            self._revisions[index] = max(revision, self._revisions.get(index, 0))

    def _index(self, key: bytes) -> int:
        return table_key_hash(self._table_id, key) % self._shards


def make_strong(request: pb.GetRequest) -> None:
    """Replace all read options by a STRONG read."""
    request.options.Clear()
    request.options.consistency = pb.STRONG
