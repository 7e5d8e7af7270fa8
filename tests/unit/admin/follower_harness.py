"""An archiver's follower without I/O, and the responses of its shards."""

from __future__ import annotations

from flotta_admin.backups.archiver.chains import Chains
from flotta_admin.backups.archiver.follower import Follower
from flotta_backup.format.names import ShardKey
from flotta_proto.flotta.archive_pb2 import ShardBlock
from flotta_proto.flotta.storage_pb2 import Operation, Reply, ShardChanges
from flotta_proto.flotta.watch_pb2 import Change, Row
from flotta_proto.kvdb.gateway_pb2 import Status

ONE, TWO = ShardKey("default", 0, 2), ShardKey("default", 1, 2)
WALL_MS = 1_000_000


class FollowerHarness:
    """A follower, the requests that it has sent, and the blocks that it has taken."""

    def __init__(self) -> None:
        self.chains = Chains()
        self.chains.tables_are({"default": ("default", [ONE, TWO])}, WALL_MS)
        self.chains.begin(ONE, 10, WALL_MS)
        self.sent: list[tuple[str, Operation]] = []
        self.blocks: list[ShardBlock] = []
        self.has_room = True
        self.replicas = ["a:1"]
        self.follower = Follower(
            self.chains, self._send, self.blocks.append, lambda: self.has_room, lambda _: self.replicas
        )
        self.follower.lead({"shard-0": "a:1", "shard-1": "b:1"})
        self.now_ms = 0

    def _send(self, address: str, requests: list[Operation]) -> None:
        self.sent += [(address, request) for request in requests]

    def tick(self, after_ms: int = 0, *, probes: bool = False) -> list[tuple[str, Operation]]:
        """The requests for changes, or the probes, that are sent `after_ms` later."""
        self.now_ms += after_ms
        self.sent.clear()
        self.follower.tick(self.now_ms, WALL_MS + self.now_ms)
        return [one for one in self.sent if one[1].changes.HasField("after") != probes]

    def reply(self, request: Operation, address: str = "a:1", **fields: object) -> None:
        reply = Reply(**({"call": request.call, "code": Status.OK} | fields))  # type: ignore[arg-type]
        self.sent.clear()
        self.follower.replied(address, [reply], self.now_ms, WALL_MS + self.now_ms)


def changes(*revisions: int, upto: int = 0, size: int = 1, **fields: object) -> bytes:
    rows = [Row(key=b"k", value=b"v" * size)]
    entries = [Change(revision=revision, time_ms=WALL_MS + revision, rows=rows) for revision in revisions]
    return ShardChanges(changes=entries, upto=upto or revisions[-1], **fields).SerializeToString()  # type: ignore[arg-type]
