"""The repair of a replica with unreadable rows, step by step."""

from __future__ import annotations

import asyncio
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
from flotta_consensus.api import Members, RoleChange, replica_id
from flotta_proto.flotta import storage_pb2 as pb
from flotta_replica.engine.read_errors import CorruptSpaces
from flotta_storage.core.moves import LeaderView
from flotta_storage.disk.corruption_limits import (
    DAY_MS,
    SAME_SHARD_MAX,
    Corruption,
    is_failing,
    others_suffice,
    with_corruption,
)
from flotta_storage.replicas.replica_spaces import group_of_space
from flotta_storage.upkeep import repairs
from flotta_storage.upkeep.repairs import CORRUPTION_FILE, ReplicaRepairs

from tests.harness.waiting import until

MINE, OTHER, THIRD = (replica_id(number, 1) for number in (1, 2, 3))
NONE, WANTED, UNDER_WAY = (pb.SurveyResponse.NONE, pb.SurveyResponse.WANTED, pb.SurveyResponse.UNDER_WAY)


class Setup:
    """A node with one replica, in which a read has hit a corrupt block."""

    def __init__(self, folder: Path, members: dict[int, str]) -> None:
        self.corrupt_spaces = {"group-7@1": "RocksDB failed while reading: Corruption in 000013.sst"}
        self.noted: list[str] = []
        self.is_leader, self.is_renewing = False, False
        self.renewed: list[int] = []
        self.transfers: list[int] = []
        self.there = {OTHER: NONE, THIRD: NONE}
        self.corrupt_peers: set[int] = set()  # replicas that have unreadable rows, and are to get no copy
        self.now_s = 100.0
        self.view = LeaderView(7, MINE, Members((MINE, OTHER)), 9, {OTHER: 9}, {OTHER: True})
        self.replica = replica = SimpleNamespace(group=7, shard_id="shard-0", replica=MINE, is_corrupt=False)
        model = SimpleNamespace(view=SimpleNamespace(shards={7: SimpleNamespace(members=members)}), address=str)
        table = SimpleNamespace(kept={7: replica}.get, gate_changed=lambda replica: None)
        asker, directory = SimpleNamespace(nodes=self), SimpleNamespace(path=folder)
        parts: Any = SimpleNamespace(replicas=table, model=model, asker=asker, directory=directory)
        node: Any = self
        self.repairs = ReplicaRepairs(parts, node, node, node)

    def spaces(self) -> list[str]:
        return ["group-7@1", "group-7@2"]

    def note_corruption(self, reason: str) -> None:
        self.noted.append(reason)

    def role(self, group: int) -> RoleChange:
        return RoleChange(group, self.is_leader, 3, MINE if self.is_leader else OTHER)

    def renew(self, group: int) -> None:
        self.is_renewing = True
        self.renewed.append(group)

    def is_corrupt(self, group: int) -> bool:
        return self.is_renewing

    def transfer(self, replica: Any, to_replica: int) -> None:
        self.transfers.append(to_replica)

    async def leader_view(self, replica: Any) -> LeaderView:
        return self.view

    async def ask(
        self, address: str, method: object, request: pb.SurveyRequest, timeout_ms: int
    ) -> pb.SurveyResponse | None:
        one = replica_id(int(address[-1]), 1)
        if one not in self.there:
            return None
        is_corrupt = one in self.corrupt_peers
        return pb.SurveyResponse(replica_id=one, leader_replica=OTHER, copy=self.there[one], damaged=is_corrupt)

    async def poll(self) -> None:
        """A moment later."""
        self.now_s += 2
        await self.repairs.poll()


@pytest.fixture
def setup(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Setup:
    setup = Setup(tmp_path, {MINE: "node-1", OTHER: "node-2", THIRD: "node-3"})
    monkeypatch.setattr(repairs, "time", SimpleNamespace(monotonic=lambda: setup.now_s))
    monkeypatch.setattr(repairs, "SYSTEM_CLOCK", SimpleNamespace(wall_ms=lambda: 10**12))
    return setup


async def test_a_leader_hands_over_first_and_is_then_copied(setup: Setup) -> None:
    setup.is_leader = True
    await setup.poll()
    assert (setup.transfers, setup.renewed, len(setup.noted)) == ([OTHER], [], 1)
    setup.is_leader = False
    await setup.poll()
    assert setup.renewed == [7] and "are being copied again" in setup.repairs.problem()
    assert setup.replica.is_corrupt
    setup.corrupt_spaces.clear()
    await setup.poll()
    assert not setup.replica.is_corrupt
    assert setup.repairs.renewed == 0, "the snapshot is not in place yet"
    setup.is_renewing = False
    await setup.poll()
    assert (setup.repairs.renewed, setup.repairs.open) == (1, 0) and "nothing is lost" in setup.repairs.problem()
    setup.now_s += repairs.NOTICE_KEPT_S
    await setup.poll()
    assert setup.repairs.problem() == ""


async def test_nothing_is_copied_unless_the_others_form_a_quorum(setup: Setup) -> None:
    del setup.there[THIRD]
    await setup.poll()
    assert setup.renewed == [] and "no quorum without it" in setup.repairs.problem()
    setup.there[THIRD] = NONE
    await setup.poll()
    assert setup.renewed == [7]


@pytest.mark.parametrize(("mine", "other", "copied"), [(1, WANTED, True), (1, UNDER_WAY, False), (3, WANTED, False)])
async def test_two_corrupt_replicas_are_copied_one_at_a_time(
    setup: Setup, mine: int, other: pb.SurveyResponse.Copy.ValueType, copied: bool
) -> None:
    """Both have read the same shard at one moment, as for `flotta check`."""
    setup.replica.replica = replica_id(mine, 1)
    setup.there = {MINE: other, OTHER: NONE, THIRD: other}
    await setup.poll()
    assert setup.renewed == [7] * copied
    setup.there = dict.fromkeys(setup.there, NONE)
    await setup.poll()
    assert setup.renewed[-1:] == [7], "the other one is whole again"


async def test_corrupt_replica_is_not_made_leader(setup: Setup) -> None:
    setup.is_leader, setup.there = True, {OTHER: WANTED, THIRD: WANTED}
    await setup.poll()
    assert setup.transfers == [] and "no other replica can lead" in setup.repairs.problem()
    setup.there[OTHER], setup.corrupt_peers = NONE, {OTHER}
    await setup.poll()
    assert setup.transfers == [], "on a failing disk"
    setup.corrupt_peers = set()
    await setup.poll()
    assert setup.transfers == [OTHER]


@pytest.mark.parametrize("copy", [NONE, WANTED])
async def test_nothing_is_copied_from_a_corrupt_leader(
    tmp_path: Path, copy: pb.SurveyResponse.Copy.ValueType, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A shard with two voters would lose its quorum permanently."""
    setup = Setup(tmp_path, {MINE: "node-1", OTHER: "node-2"})
    monkeypatch.setattr(repairs, "time", SimpleNamespace(monotonic=lambda: setup.now_s))
    setup.there, setup.corrupt_peers = {OTHER: copy}, {OTHER}
    await setup.poll()
    assert setup.renewed == [] and "the leader of its shard has unreadable rows" in setup.repairs.problem()
    setup.there, setup.corrupt_peers = {OTHER: NONE}, set()
    await setup.poll()
    assert setup.renewed == [7]


async def test_replica_reports_whether_it_will_be_copied(setup: Setup) -> None:
    assert setup.repairs.copy_of(7) == NONE
    setup.there = {}
    await setup.poll()
    assert setup.repairs.copy_of(7) == WANTED and setup.repairs.is_corrupt(7)
    setup.is_renewing = True
    assert setup.repairs.copy_of(7) == UNDER_WAY


async def test_the_only_replica_is_left_as_it_is(tmp_path: Path) -> None:
    setup = Setup(tmp_path, {MINE: "node-1"})
    setup.is_leader = True
    await setup.repairs.poll()
    assert (setup.transfers, setup.renewed) == ([], [])
    assert "no other replica has them" in setup.repairs.problem()


async def test_disk_that_keeps_corrupting_a_shard_gets_no_more_copies(setup: Setup) -> None:
    for number in range(1, SAME_SHARD_MAX + 2):
        setup.corrupt_spaces = {f"group-7@{number}": "bad"}
        setup.spaces = lambda: list(setup.corrupt_spaces)  # type: ignore[method-assign]
        await setup.poll()
        assert setup.renewed == [7] * min(number, SAME_SHARD_MAX)
        setup.is_renewing = False
        if number <= SAME_SHARD_MAX:
            setup.corrupt_spaces = {}
            await setup.poll()
    assert "replace the disk" in setup.repairs.failing()
    assert setup.repairs.copy_of(7) == NONE and setup.repairs.is_corrupt(7)
    assert (setup.repairs._folder / CORRUPTION_FILE).exists(), "a restart forgets nothing of it"


def test_failing_disk_notice_counts_one_day_of_corruption(setup: Setup) -> None:
    times_ms = [10**12 - DAY_MS, *range(10**12 - SAME_SHARD_MAX, 10**12 + 1)]
    setup.repairs._known = tuple(Corruption(f"group-7@{time_ms}", "shard-0", time_ms) for time_ms in times_ms)
    assert f"corrupted replicas {SAME_SHARD_MAX + 1} times within a day" in setup.repairs.failing()


def test_corruption_counts_once_per_copy_and_for_one_day() -> None:
    known = with_corruption((), Corruption("group-7@1", "shard-0", 5))
    assert with_corruption(known, Corruption("group-7@1", "shard-0", 9)) == known
    many = tuple(Corruption(f"group-7@{number}", "shard-0", number) for number in range(SAME_SHARD_MAX + 1))
    assert is_failing(many, 10) and not is_failing(many, 10 + DAY_MS)
    assert with_corruption(many, Corruption("group-8@1", "shard-1", 10 + DAY_MS)) == (
        Corruption("group-8@1", "shard-1", 10 + DAY_MS),
    )


@pytest.mark.parametrize(
    ("voters", "others", "enough"), [(3, 2, True), (3, 1, False), (5, 3, True), (2, 1, True), (1, 0, False)]
)
def test_a_copy_waits_for_the_others(voters: int, others: int, enough: bool) -> None:
    assert others_suffice(voters, others) is enough


def test_replica_spaces_are_distinguished_from_other_spaces() -> None:
    assert [group_of_space(name) for name in ("group-7@2", "node@1", "group-x@1", "group-7")] == [7, None, None, None]


async def test_task_sleeps_until_another_thread_reports_corruption(setup: Setup, monkeypatch) -> None:
    monkeypatch.setattr(repairs, "LOOK_S", 0)
    monkeypatch.setattr(setup.repairs, "poll", AsyncMock(side_effect=setup.repairs.poll))
    setup.corrupt_spaces = CorruptSpaces()
    async with asyncio.TaskGroup() as tasks:
        running = tasks.create_task(setup.repairs.run())
        for _ in range(20):
            await asyncio.sleep(0)
        assert setup.repairs.poll.call_count == 1
        await asyncio.to_thread(setup.corrupt_spaces.add, "group-7@1", "Corruption in 000013.sst")
        await until(lambda: setup.renewed == [7])
        running.cancel()
