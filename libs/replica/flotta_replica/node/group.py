"""One Raft group as the services see it, the founders of a cluster, and the current leader."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Protocol

from flotta_consensus.api import Outcome, ReadOutcome, Rejected, RejectReason, RoleChange, node_of, replica_id
from flotta_consensus.groups import Groups


class ReplicatedGroup(Protocol):
    """The Raft group's calls that services use. Tests can put a scripted group in its place."""

    async def propose(self, payload: bytes, timeout_ms: int) -> Outcome: ...

    async def read_barrier(self, timeout_ms: int) -> ReadOutcome: ...

    def applied_index(self) -> int: ...


class HostGroup:
    """A group in this process's Raft host. Until `attach`, it has no leader, and nothing is applied."""

    def __init__(self, number: int) -> None:
        self.number = number
        self._host: Groups | None = None

    def attach(self, host: Groups) -> None:
        self._host = host

    async def propose(self, payload: bytes, timeout_ms: int) -> Outcome:
        if self._host is None:
            return Rejected(RejectReason.NO_LEADER)
        return await self._host.propose(self.number, payload, timeout_ms)

    async def read_barrier(self, timeout_ms: int) -> ReadOutcome:
        if self._host is None:
            return Rejected(RejectReason.NO_LEADER)
        return await self._host.read_barrier(self.number, timeout_ms)

    def applied_index(self) -> int:
        if self._host is None or self.number not in self._host.groups():
            return 0
        return self._host.machine(self.number).applied_index()


class Addresses(Protocol):
    """The names and addresses of the members, by number."""

    def address(self, node_num: int) -> str | None:
        """host:port; None if it is unknown."""

    def name(self, node_num: int) -> str:
        """Empty if no member has the number."""


@dataclass(frozen=True, slots=True)
class Founders:
    """The members that `peers` names. At a cluster's first start they found it, with the numbers 1, 2, … in the order
    of `members`."""

    members: tuple[tuple[str, str], ...]  # (node id, host:port)
    node_id: str

    @property
    def node_num(self) -> int:  # of this process
        return next(number for number, (name, _) in enumerate(self.members, start=1) if name == self.node_id)

    @property
    def replica(self) -> int:  # of this process
        return replica_id(self.node_num, 1)

    @property
    def replicas(self) -> tuple[int, ...]:
        return tuple(replica_id(number, 1) for number in range(1, len(self.members) + 1))

    def address(self, node_num: int) -> str | None:
        return self._member(node_num)[1] or None

    def name(self, node_num: int) -> str:
        return self._member(node_num)[0]

    def place(self, node_num: int) -> int:
        """The position of a member among the founders, from 1. A subclass whose members can be replaced overrides this:
        there a new member has the position of the founder that it replaced."""
        return node_num

    def _member(self, node_num: int) -> tuple[str, str]:
        place = self.place(node_num) if node_num else 0
        return self.members[place - 1] if 0 < place <= len(self.members) else ("", "")


class Role:
    """The leader that this member knows now, if any, and whether it is this member."""

    def __init__(self, addresses: Addresses) -> None:
        self._addresses = addresses
        self.is_leader = False
        self.term = 0
        self.leader_num = 0  # 0: unknown

    def take(self, change: RoleChange) -> None:
        self.is_leader = change.is_leader
        self.term = change.term
        self.leader_num = node_of(change.leader)

    def leads(self, term: int) -> bool:
        """Whether this member still leads in this term, as far as it knows."""
        return self.is_leader and self.term == term

    @property
    def leader_id(self) -> str:  # empty if unknown
        return self._addresses.name(self.leader_num)

    @property
    def leader_address(self) -> str | None:
        return self._addresses.address(self.leader_num)
