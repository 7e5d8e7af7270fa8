"""The tasks of a node besides serving commands: it finds the other members, sends them its address, compares its state
with theirs, and stops once it is removed."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

import grpc.aio
from flotta_consensus.api import UnsafeRecovery, node_of, replica_id, sequence_of
from flotta_consensus.durable_files import replace_file
from flotta_consensus.identity import Identity
from flotta_proto.flotta import database_pb2 as pb
from flotta_proto.flotta import database_pb2_grpc
from flotta_replica.codec import encode_command
from flotta_replica.node.formation import AdmissionDelayed, Admitted
from flotta_replica.node.group import Founders
from flotta_replica.node.group_node import GroupNode
from flotta_replica.registry import TIME_COMMAND
from flotta_runtime import path_checks
from flotta_runtime.errors import StartupError
from flotta_runtime.rpc.server import Channel
from flotta_runtime.threads import to_thread

from flotta_embedded.database.database_core import DatabaseCore
from flotta_embedded.database.epochs import Epochs
from flotta_embedded.database.members import MemberList
from flotta_embedded.database.membership import Membership
from flotta_embedded.database.peer_status import fetch_status, survey
from flotta_embedded.errors import CommandError, DatabaseError

ADMIT_TIMEOUT_S: Final = 5.0
LOOK_S: Final = 1.0
COMPARE_S: Final = 10.0
ANNOUNCE_MS: Final = 5_000
ALONE_MS: Final = 30_000
TERM_LEAP: Final = 1_000  # skips terms that only the lost nodes may have seen
DIFFERS_FILE: Final = "differs"


class NodeTasks:
    """The background tasks of a database node.

    `disagreement` says since when the states of the nodes have differed; it is empty while they are equal, or
    cannot be compared.
    """

    def __init__(self, node: GroupNode, founders: Founders, members: MemberList) -> None:
        self.disagreement = ""
        self._node = node
        self._founders = founders
        self._members = members

    def check_directory(self) -> None:
        """StartupError if this node's state was found to be wrong earlier."""
        if path_checks.exists(marker := self._node.directory.path / DIFFERS_FILE):
            raise StartupError(f"{marker.read_text()}; remove this node, and add it again with an empty directory")

    def begin(self, core: DatabaseCore, membership: Membership, *, alone: bool) -> None:
        """Start the tasks. `alone` means that this node has no port."""
        node = self._node
        node.tasks.spawn("members", membership.run())
        node.tasks.spawn("removed", self._watch_removal(core))
        if not alone:
            node.tasks.spawn("announce", self._announce(core))
            node.tasks.spawn("agreement", self._compare(core))

    async def recover_from_survivor(self, core: DatabaseCore, membership: Membership, group: int) -> None:
        """Unsafe recovery: continue without the other members, which are permanently lost. Resumes an interrupted
        recovery. StartupError while a majority answers."""
        identity = self._node.directory.identity
        voters = core.machine.members().voters
        if {node_of(voter) for voter in voters} != {identity.node_num}:
            if reason := await membership.why_not_alone():
                raise StartupError(f"unsafe_survivor would split the database, so start without it; {reason}")
            status = await core.groups.status(group)
            if status is None:
                raise StartupError(f"{identity.node_id} has no log to recover from")
            fresh = replica_id(identity.node_num, sequence_of(status.replica) + 1)
            entry = encode_command(TIME_COMMAND, 1, core.queue.now_ms(), b"")
            recovery = UnsafeRecovery(status.replica, fresh, status.term + TERM_LEAP, [entry])
            await core.groups.recover_group(group, recovery)
            core.groups.campaign(group)
            voters = (fresh,)
        if len(self._members.rows()) > 1:
            sequence = sequence_of(voters[0])
            await core.client.command("db.go_on_alone", (identity.node_id, sequence), ALONE_MS)

    async def ask_for_members(self) -> None:
        """Wait for the list of members from another node. A node that joins later needs it before it has any state, to
        know who may write to it."""
        node = self._node
        node.waits_for = "waiting for another node to name the members"
        while True:
            for name, address in self._founders.members:
                status = await fetch_status(node.dial, address) if name != self._founders.node_id else None
                if status is not None and status.roster:
                    self._members.learn(status.roster)
                    return
            await asyncio.sleep(LOOK_S / 10)

    async def _announce(self, core: DatabaseCore) -> None:
        """Record this node's address if it has changed."""
        name = self._founders.node_id
        address = dict(self._founders.members)[name]
        while (row := self._members.rows().get(name)) is not None and row.address != address:
            try:
                await core.client.command("db.announce", (name, address), ANNOUNCE_MS)
            except (CommandError, DatabaseError):
                await asyncio.sleep(LOOK_S)

    async def _compare(self, core: DatabaseCore) -> None:
        """Stop this node permanently if its state differs from that of most others."""
        node = self._node
        while True:
            await asyncio.sleep(COMPARE_S)
            voters = core.machine.members().voters
            numbers = [node_of(voter) for voter in voters if node_of(voter) != node.directory.identity.node_num]
            looks = (await survey(node.dial, self._members, numbers)).values()
            others = [{mark.revision: mark.digest for mark in look.marks} for look in looks]
            self.disagreement, is_out = compare_digests(
                dict(core.applier.digests), others, len(voters), core.applied.epochs
            )
            if is_out:
                text = f"{self._founders.node_id} differs from the majority: {self.disagreement}"
                await to_thread(replace_file, node.directory.path / DIFFERS_FILE, text.encode())
                node.refuse(StartupError(text))
                return

    async def _watch_removal(self, core: DatabaseCore) -> None:
        """Stop this node after its removal, but not before the others can continue without it: they may still need its
        vote."""
        node = self._node
        number = node.directory.identity.node_num
        while True:
            await asyncio.sleep(LOOK_S)
            if not self._members.is_on_record or any(row.number == number for row in self._members.rows().values()):
                continue
            if number not in core.machine.members().nodes() or await self._is_gone(number):
                advice = "to use it again, call add_member, and start it with an empty directory"
                node.refuse(StartupError(f"{self._founders.node_id} was removed from the database; {advice}"))
                return

    async def _is_gone(self, number: int) -> bool:
        """Whether another node says that this one was removed."""
        statuses = await survey(self._node.dial, self._members, (row.number for row in self._members.rows().values()))
        return any(status.members and number not in status.members for status in statuses.values())


async def admission(target: Channel, mine: Identity) -> Admitted | AdmissionDelayed | None:
    """Asks another node to admit an empty directory. None: the directory belongs to a founder, and needs no
    admission."""
    request = pb.AdmitRequest(node_id=mine.node_id, store_id=mine.store_id)
    try:
        stub = database_pb2_grpc.DatabaseStub(target.grpc)
        reply = await stub.Admit(request, timeout=ADMIT_TIMEOUT_S, metadata=target.metadata)
    except grpc.aio.AioRpcError as error:
        return AdmissionDelayed(f"{target.address} says {error.code().name}: {error.details()}")
    if reply.founder:
        return None
    return Admitted(reply.cluster_id, reply.node_num) if reply.node_num else AdmissionDelayed(reply.reason)


StateDigests = Mapping[int, bytes]
"""Digests of the state, by serial. They cover what was written, and some of the rows that this replaced or deleted.
So a row that a disk has corrupted is not found before it is written again."""


class Comparison(NamedTuple):
    """The result of comparing this node's state with those of the others.

    `text` describes a difference between the nodes, or is empty. `is_out`: this node differs from a majority.
    """

    text: str = ""
    is_out: bool = False


def compare_digests(mine: StateDigests, others: Sequence[StateDigests], members: int, epochs: Epochs) -> Comparison:
    """Compare states at the serial that the greatest number of nodes have a digest of; of several such serials, at
    the newest. A node that differs from a majority must stop. If no majority agrees, the correct state is unknown, and
    all nodes keep running. `members` is the size of the group, including nodes that did not answer."""
    common = {serial: sum(serial in marks for marks in others) for serial in mine}
    newest = max(((count, serial) for serial, count in common.items() if count), default=None)
    if newest is None:
        return Comparison()
    serial = newest[1]
    digests = Counter([mine[serial], *(marks[serial] for marks in others if serial in marks)])
    if len(digests) == 1:
        return Comparison()
    first = min(
        candidate
        for candidate in mine
        if any(candidate in marks and marks[candidate] != mine[candidate] for marks in others)
    )
    same = max(
        (
            candidate
            for candidate in mine
            if candidate < first and any(marks.get(candidate) == mine[candidate] for marks in others)
        ),
        default=0,
    )
    between = f"{epochs.revision_of(same + 1)} and {epochs.revision_of(first)}"
    text = f"the states of the nodes have differed since a revision between {between}"
    most, count = digests.most_common(1)[0]
    return Comparison(text, most != mine[serial] and 2 * count > members)
