"""The leader of a shard whose term log a mirror asks for."""

from __future__ import annotations

from flotta_cluster.features import Feature
from flotta_consensus.api import EntryKind, LogEntry
from flotta_proto.flotta import storage_pb2 as pb
from flotta_proto.flotta.mirror_pb2 import TermLog
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_storage.mirrors.term_requests import due_term_payload

from tests.unit.storage.handler_setup import Setup


class Source(Setup):
    def __init__(self) -> None:
        super().__init__()
        self.level = Feature.TERM_LOGS.level
        self.machine = self.groups.machine

    def elect(self) -> int:
        """Returns the first revision of the new term."""
        self.groups.term += 1
        index = self.machine.applied_index() + 1
        self.machine.apply_many([LogEntry(index, self.groups.term, EntryKind.EMPTY, b"")])
        return self.machine.revision(index)

    def is_due(self) -> bool:
        (replica,) = self.replicas
        return due_term_payload(replica, self.shards.groups, self.stamps, self.shards.levels) is not None

    def ask(self) -> pb.Reply:
        (reply,) = self.run(pb.Operation(kind=pb.TERMS))
        assert self.budget.bytes == 0
        return reply

    def terms(self) -> list[tuple[int, int]]:
        reply = self.ask()
        assert reply.code == Status.OK
        return [(term.first_revision, term.leader_started_ms) for term in TermLog.FromString(reply.value).terms]
