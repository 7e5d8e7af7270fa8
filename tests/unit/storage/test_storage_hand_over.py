"""A node that stops hands its leaderships over, however slow its disk is."""

from __future__ import annotations

from collections.abc import Sequence
from types import SimpleNamespace
from typing import Any

import flotta_native
from flotta_consensus.api import Members, Rejected, RejectReason, RoleChange, replica_id
from flotta_consensus.levels import LEVEL
from flotta_storage.cluster.map_model import MapModel
from flotta_storage.replicas.leader_duties import LeaderDuties
from flotta_storage.replicas.replica_table import Replica, ReplicaTable
from log_commands import decode_command
from manual_clock import ManualClock

VOTERS = (replica_id(1, 1), replica_id(2, 2), replica_id(3, 3))


class Host:
    """Leads every group. Its second voter has the whole log, the third one nearly."""

    def __init__(self) -> None:
        self.looks: list[list[int]] = []
        self.transfers: list[tuple[int, int]] = []
        self.proposed: list[tuple[int, int]] = []  # (group, stamp)

    def role(self, group: int) -> RoleChange:
        return RoleChange(group, True, 3, VOTERS[0])

    async def propose(self, group: int, payload: bytes, timeout_ms: int) -> Rejected:
        self.proposed.append((group, decode_command(payload).stamp_ms))
        return Rejected(RejectReason.NO_LEADER)

    async def statuses(self, groups: Sequence[int]) -> list[Any]:
        self.looks.append(list(groups))
        facts = {"role": flotta_native.ROLE_LEADER, "last_index": 9, "pending_snapshot": {}, "followers": {}}
        matched, active = {VOTERS[1]: 9, VOTERS[2]: 8}, {VOTERS[1]: True, VOTERS[2]: True}
        return [SimpleNamespace(group=group, matched=matched, recent_active=active, **facts) for group in groups]

    def transfer_leader(self, group: int, to_replica: int) -> None:
        self.transfers.append((group, to_replica))


def parts_of(replicas: ReplicaTable, stamps: Any) -> Any:
    settings = SimpleNamespace(duties_ms=200, catch_up_entries=256)
    return SimpleNamespace(
        replicas=replicas,
        model=MapModel(),
        clock=ManualClock(),
        stamps=stamps,
        levels=lambda _: LEVEL,
        settings=settings,
    )


async def test_leaderships_are_handed_over_though_one_look_takes_all_the_time_there_is() -> None:
    host: Any = Host()
    stamps: Any = SimpleNamespace(of=lambda replica: 0)
    page: Any = None
    machine: Any = SimpleNamespace(members=lambda: Members(VOTERS))
    replicas = ReplicaTable()
    for group in (10, 11):
        replicas.add(Replica(f"shard-{group}", group, VOTERS[0], machine))
    duties = LeaderDuties(parts_of(replicas, stamps), host, lambda: None, page)
    assert await duties.hand_over(0) == 2
    assert host.looks == [[10, 11]]
    assert host.transfers == [(10, VOTERS[1]), (11, VOTERS[1])]


async def test_a_shard_ahead_of_the_clocks_records_its_time_before_it_gets_another_leader() -> None:
    """However little the log lacks: the new leader knows the time from there alone."""
    host: Any = Host()
    stamps: Any = SimpleNamespace(of=lambda replica: 22_900)
    page: Any = None
    replicas = ReplicaTable()
    for group, recorded_ms in ((10, 21_500), (11, 22_900)):
        machine: Any = SimpleNamespace(
            members=lambda: Members(VOTERS), group_time_ms=lambda ms=recorded_ms: ms, view=lambda: None
        )
        replica = Replica(f"shard-{group}", group, VOTERS[0], machine)
        replica.time.is_ahead = True
        replicas.add(replica)
    duties = LeaderDuties(parts_of(replicas, stamps), host, lambda: None, page)
    await duties.hand_over(0)
    assert host.proposed == [(10, 22_900)]
