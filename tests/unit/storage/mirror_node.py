"""A request handler whose table is a mirror."""

from __future__ import annotations

from typing import Any

from flotta_proto.flotta import storage_pb2 as pb
from flotta_proto.flotta.mirror_pb2 import Progress, Step
from flotta_proto.kvdb import coordinator_pb2
from flotta_proto.kvdb.gateway_pb2 import Status

from tests.unit.storage.handler_setup import Setup
from tests.unit.storage.mirror_support import step


class Node(Setup):
    """A node whose map calls `default` a mirror."""

    def __init__(self, *, copy: int = 1, **limits: Any) -> None:
        super().__init__(**limits)
        self.machine = self.groups.machine
        self.follow(copy)

    def follow(self, copy: int) -> None:
        """The coordinators say which copy of its source the table is; 0: it is no mirror."""
        mirror = coordinator_pb2.MirrorOf(cluster_id="other", table_id="t1", copy=copy) if copy else None
        self.rule(coordinator_pb2.TableOptions(read_only=copy > 0, mirror=mirror))

    def send(self, one: Step | bytes = b"", **fields: Any) -> pb.Reply:
        value = one if isinstance(one, bytes) else one.SerializeToString()
        (reply,) = self.run(pb.Operation(kind=pb.MIRROR, value=value, **fields))
        assert (self.budget.requests, self.budget.bytes) == (0, 0)
        return reply

    def progress(self, one: Step | bytes = b"") -> Progress:
        """What the node answers to a step, or to a question."""
        reply = self.send(one)
        assert (reply.code, reply.revision) == (Status.OK, self.revision), reply
        return Progress.FromString(reply.value)

    @property
    def revision(self) -> int:
        return self.machine.revision(self.machine.applied_index())

    def promote(self) -> int:
        """The group time at which the mirror ends."""
        at = self.progress()
        at.copy = max(at.copy, 1)
        ended = Progress()
        ended.CopyFrom(at)
        ended.ended_ms = 1
        ended_ms = self.progress(step(at, ended)).ended_ms
        self.follow(0)
        return ended_ms
