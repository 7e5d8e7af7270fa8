"""Changes of the members, from the call until they have taken effect. Production and the simulated cluster share them.

A command changes the members on record, and the leader's `MemberChanges` then changes the Raft group. A node uses the
new group only once it knows that the change is committed, and may forget that in a crash. So a change has taken effect
only when a later entry is committed: a majority of the new group has then stored the commit index with that entry.
"""

from __future__ import annotations

import asyncio
from typing import Final

from flotta_consensus.api import Members, node_of
from flotta_consensus.quorum import can_elect, keeps_quorum
from flotta_replica.node.member_changes import MemberChanges, MemberTargets
from flotta_runtime.rpc.server import Dial

from flotta_embedded.database.database_core import DatabaseCore
from flotta_embedded.database.layout import MEMBERS, decode_members
from flotta_embedded.database.members import MemberList
from flotta_embedded.database.peer_status import survey
from flotta_embedded.errors import CommandError, CommandUnavailable, OutcomeUnknown, Unavailable

PAUSE_S: Final = 0.05
HAND_OVER_S: Final = 0.5
STEP_MS: Final = 2_000


class Membership:
    """The changes of the members, as the node with the number `number` takes part in them. `run` is its only task."""

    def __init__(self, core: DatabaseCore, group: int, number: int, members: MemberList, dial: Dial) -> None:
        self._core = core
        self._group = group
        self._number = number
        self._members = members
        self._dial = dial

    async def run(self) -> None:
        """While this node leads, bring the Raft group in line with the members on record."""
        changes = MemberChanges(self._core.groups, self._group, self._wanted, self._members, "node")
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(changes.run())
            tasks.create_task(self._hand_over())

    def _wanted(self, group: Members) -> MemberTargets | None:
        return self._members.wanted(group) if self._core.role.is_leader else None

    async def _hand_over(self) -> None:
        """A leader cannot remove itself from the group, so a removed one hands over to a voter that stays."""
        core = self._core
        while True:
            await asyncio.sleep(HAND_OVER_S)
            if not core.role.is_leader or self._is_on_record():
                continue
            status = await core.groups.status(self._group)
            group = core.machine.members()
            going = self._members.wanted(group).going
            staying = [voter for voter in group.voters if voter not in going]
            if status is not None and staying:
                *_, best = max(
                    (status.matched.get(voter, 0), status.recent_active.get(voter, False), voter) for voter in staying
                )
                core.groups.transfer_leader(self._group, best)

    def _is_on_record(self) -> bool:
        return any(row.number == self._number for row in self._members.rows().values())

    def _votes(self) -> bool:
        return self._number in map(node_of, self._core.machine.members().voters)

    async def until_voter(self) -> None:
        """Wait until this node, which has caught up, has its vote, unless it is removed first."""
        if self._votes():
            return
        while self._is_on_record():
            if self._votes() and await self._barrier():
                return
            await asyncio.sleep(PAUSE_S)

    async def remove(self, name: str, timeout_ms: int) -> None:
        """See `AsyncDatabase.remove_member`."""
        core = self._core
        until_ms = core.groups.now_ms() + timeout_ms
        request_id = core.client.new_request_id()
        number = None
        while number is None:
            if self._left_ms(until_ms) <= 0:
                raise Unavailable(f"an earlier change of the members is still under way; {name} was not removed")
            number = await self._remove_from_record(name, until_ms)
        while not await self._has_left(number):
            if self._left_ms(until_ms) <= 0:
                text = f"the removal of {name} has begun, but the others may still need its vote: keep it running"
                raise OutcomeUnknown(request_id, f"{text}, and call remove_member again on a node that stays")
            await asyncio.sleep(PAUSE_S)

    def _left_ms(self, until_ms: int) -> int:
        return until_ms - self._core.groups.now_ms()

    async def _remove_from_record(self, name: str, until_ms: int) -> int | None:
        """The number of the removed member. None: another change came first, and nothing was done."""
        core = self._core
        (await core.snapshot("linearizable", 0, self._left_ms(until_ms))).close()
        record = core.machine.kept_row(MEMBERS)
        rows, _ = decode_members(record)
        number = rows[name].number if name in rows else 0
        group = core.machine.members()
        is_settled = not self._members.wanted(group).going
        if is_settled and number and len(rows) > 1:
            is_settled = await self._check_majority(number, group)
        elif is_settled:  # the command refuses, and a caller who retries takes NOT_A_MEMBER for the end of a removal
            is_settled = await self._barrier()
        if not is_settled:
            await asyncio.sleep(PAUSE_S)
            return None
        try:
            await self._send_removal(name, record, until_ms)
        except CommandError as refusal:
            if refusal.code != "MEMBERS_CHANGED":
                raise
            return None
        return number

    async def _send_removal(self, name: str, record: bytes | None, until_ms: int) -> None:
        client = self._core.client
        try:
            await client.command("db.remove_member", (name, record), max(1, self._left_ms(until_ms)))
        except CommandUnavailable:  # in a rolling upgrade, a leader of release 0.10 takes only the name
            await client.command("db.remove_member", (name,), max(1, self._left_ms(until_ms)))

    async def _check_majority(self, number: int, group: Members) -> bool:
        """Whether the voters keep a running majority without this member. False if a running node is about to get its
        vote, which may change that. Otherwise CommandError."""
        numbers = {row.number for row in self._members.rows().values()}
        statuses = await survey(self._dial, self._members, numbers - {self._number})
        running = {other for other, status in statuses.items() if status.node_id == self._members.name(other)}
        in_touch = {self._number, *(other for other in running if statuses[other].leader_num)}
        voters = set(map(node_of, group.voters))
        if keeps_quorum(len(voters), voters - {number}, in_touch & voters):
            return True
        absent = numbers - {number} - (in_touch & voters)
        if absent & {self._number, *running}:
            return False
        name = self._members.name(number)
        names = ", ".join(sorted(str(self._members.name(other)) for other in absent))
        raise CommandError(
            "NO_MAJORITY", f"without {name}, no majority of the members runs: start or remove {names} first"
        )

    async def _has_left(self, number: int) -> bool:
        """Whether the removal of a member that is off the record has taken effect."""
        if number != self._number:
            return number not in self._core.machine.members().nodes() and await self._barrier()
        # The group sends nothing to a node that has left, so this one must ask.
        staying = {row.number for row in self._members.rows().values()} - {number}
        for other, status in (await survey(self._dial, self._members, staying)).items():
            if status.leader_num == other and number not in status.members:
                return await self._core.client.barrier_at(self._members.address(other) or "", STEP_MS)
        return False

    async def _barrier(self) -> bool:
        """Whether an entry was committed after all that this node has applied."""
        try:
            await self._core.client.command("db.barrier", (), STEP_MS)
        except (Unavailable, OutcomeUnknown):
            self._core.applied.check_open()
            return False
        return True

    async def why_not_alone(self) -> str:
        """Why this node must not continue without the others; empty if it may."""
        group = self._core.machine.members()
        statuses = await survey(self._dial, self._members, set(group.nodes()) - {self._number})
        for other, status in statuses.items():
            name = self._members.name(other)
            if status.node_id != name:
                text = f"{self._members.address(other)} answers, but not as the running node {name} with this token"
                return f"{text}: start it like this one, or stop it permanently"
            if status.leader_num:
                return f"a majority of the nodes runs: {name} is in contact with a leader"
        voters = [node_of(voter) for voter in group.voters]
        outgoing = [node_of(voter) for voter in group.outgoing]
        if can_elect(voters, outgoing, {self._number, *statuses}):
            return "the nodes that answer form a majority, and will elect a leader on their own"
        return ""

    async def others_have_leader(self) -> bool:
        """Whether another member is in contact with a leader."""
        others = {row.number for row in self._members.rows().values()} - {self._number}
        return any(status.leader_num for status in (await survey(self._dial, self._members, others)).values())
