"""The gRPC service that the nodes of a database call on each other."""

from __future__ import annotations

import asyncio
import struct
from typing import Any, Final

from flotta_cluster.errors import InvalidArgument
from flotta_consensus.api import node_of
from flotta_proto.flotta import database_pb2 as pb
from flotta_proto.flotta import database_pb2_grpc
from flotta_replica.errors import failure_text

from flotta_embedded.database.commands.command_queue import CommandAnswer, QueuedCommand
from flotta_embedded.database.database_core import DatabaseCore
from flotta_embedded.database.layout import MEMBERS
from flotta_embedded.database.members import MemberList
from flotta_embedded.database.request_fingerprints import fingerprint_of
from flotta_embedded.database.request_ids import text_of
from flotta_embedded.database.rounds import FAILED, refused
from flotta_embedded.database.values import unpack
from flotta_embedded.errors import CommandError, DatabaseError

ADMIT_MS: Final = 4_000
ANSWERED_BYTES: Final = 8 << 20


class DatabaseService(database_pb2_grpc.DatabaseServicer):
    """The gRPC service that the nodes of a database call on each other.

    The core comes once the state is open. Until then no command runs here, and no node is admitted.
    """

    def __init__(self, members: MemberList) -> None:
        self._members = members
        self._core: DatabaseCore | None = None
        self._cluster_id = ""

    def attach(self, core: DatabaseCore, cluster_id: str) -> None:
        self._core = core
        self._cluster_id = cluster_id

    async def Run(self, request: pb.RunRequest, context: Any) -> pb.RunReply:
        """Run the commands, if this node leads. The outcomes are in the same order."""
        core = self._core
        if core is None or not core.role.is_leader:
            again = pb.Outcome(kind=pb.Outcome.AGAIN, text="the node that received the command is not the leader")
            return pb.RunReply(outcomes=[again] * len(request.commands))
        until_ms = core.groups.now_ms() + max(1, request.timeout_ms)
        calls = [_call(core, command, until_ms) for command in request.commands]
        core.queue.add_many([call for call in calls if isinstance(call, QueuedCommand)])
        answers = [await call.future if isinstance(call, QueuedCommand) else call for call in calls]
        reply = pb.RunReply()
        size = 0
        for answer in answers:
            size += len(answer.value)
            if size > ANSWERED_BYTES:  # the message would be too large; the caller asks again for the rest
                reply.outcomes.add(kind=pb.Outcome.UNKNOWN, text="the results are too large for one answer")
            else:
                reply.outcomes.add(kind=answer.kind, revision=answer.serial, value=answer.value, text=answer.text)
        return reply

    async def Admit(self, request: pb.AdmitRequest, context: Any) -> pb.AdmitReply:
        """Answer a founder at once, even if there is no leader. Pass the request of any other node to the leader."""
        if self._core is None:
            return pb.AdmitReply(reason="the node that was asked has not started yet")
        row = self._members.rows().get(request.node_id)
        if row is not None and row.founder:  # answered at once: founders may wait for this before they elect a leader
            return pb.AdmitReply(founder=True)
        try:
            number = await self._core.client.command("db.admit", (request.node_id, request.store_id), ADMIT_MS)
        except CommandError as no:
            return pb.AdmitReply(reason=no.message)
        except DatabaseError as error:
            return pb.AdmitReply(reason=str(error))
        return pb.AdmitReply(cluster_id=self._cluster_id, node_num=number)

    async def Look(self, request: pb.LookRequest, context: Any) -> pb.LookReply:
        """Say what this node knows of the members and of the state; nothing before `attach`. A new node learns the
        members from it. Later, nodes regularly compare their states with it (`node_tasks.py`)."""
        core = self._core
        if core is None:
            return pb.LookReply()
        members = core.machine.members()
        return pb.LookReply(
            node_id=core.node_id,
            leader_num=core.role.leader_num,
            revision=core.applied.serial,
            members=[node_of(replica) for replica in (*members.voters, *members.learners, *members.outgoing)],
            roster=core.machine.kept_row(MEMBERS) or b"",
            marks=[pb.Mark(revision=serial, digest=digest) for serial, digest in core.applier.digests],
        )


def _call(core: DatabaseCore, command: pb.Command, until_ms: int) -> QueuedCommand | CommandAnswer:
    """The command, ready for the queue, or the reason why it cannot run."""
    try:
        arguments = unpack(command.arguments)
        text_of(command.request_id)
    except TypeError as error:  # a dict with a tuple as a key; the other commands can run
        return CommandAnswer(pb.Outcome.REFUSED, value=refused(FAILED, failure_text(command.name, error)).value)
    except (ValueError, struct.error) as error:
        raise InvalidArgument(f"commands: {error}") from error
    if not isinstance(arguments, list):
        raise InvalidArgument("commands: arguments are not a list")
    function = core.commands.find(command.name, arguments)
    if isinstance(function, str):
        return CommandAnswer(pb.Outcome.UNAVAILABLE, text=function)
    fingerprint = fingerprint_of(command.request_id, command.name, command.arguments)
    future: asyncio.Future[CommandAnswer] = asyncio.get_running_loop().create_future()
    return QueuedCommand(function, command.arguments, command.request_id, False, fingerprint, until_ms, future)
