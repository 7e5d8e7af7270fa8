"""Addresses that nodes report, and commands that are refused while an address is in doubt."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest
from flotta_coordinator.core.commands import ClusterCommand
from flotta_coordinator.core.commands.copy_commands import AbandonRestore, BeginCopy, RestoredTable, RestoreTables
from flotta_coordinator.core.commands.mirror_commands import CreateMirror
from flotta_coordinator.core.commands.node_commands import DrainNode, HelloNode, RegisterNode
from flotta_coordinator.core.commands.shard_commands import MoveReplica, SetShardLeader, SetShardReplicas
from flotta_coordinator.core.commands.table_commands import CreateNamespace, CreateTable, InitShards, StageTable
from flotta_coordinator.core.leader_checks import prepare_for_log, with_own_address
from flotta_coordinator.core.node_addresses import (
    BUSY_MS,
    GRACE_MS,
    LOOK_AGAIN_MS,
    NO_RESPONSE,
    RETRY_MS,
    SILENT_MS,
    ClaimedAddress,
    NodeAddresses,
    PingAnswer,
    problem_of,
    unusable,
)
from flotta_coordinator.core.results import CommandRejection
from flotta_coordinator.core.state import ClusterState, Node, NodeStatus

from tests.harness.cluster.planner_world import World

HOME, AWAY = ClaimedAddress("h:1", "a"), ClaimedAddress("h:2", "a")
RECORDS = {"n": Node("n", "h:1", "a", NodeStatus.ALIVE)}


def test_node_is_probed_immediately_and_then_periodically() -> None:
    known = NodeAddresses()
    assert known.heard("n", HOME, 0)
    assert not known.heard("n", HOME, 10)
    assert known.due(RECORDS, 10) == [("n", HOME)] and not known.found("n")
    known.probed("n", HOME, "", 20)
    assert known.found("n") and known.due(RECORDS, 30) == []
    for now_ms in range(0, LOOK_AGAIN_MS, SILENT_MS // 2):
        known.heard("n", HOME, now_ms)
    assert known.due(RECORDS, 20 + LOOK_AGAIN_MS) == [("n", HOME)]
    known.probed("n", HOME, "", 20 + LOOK_AGAIN_MS)
    soon_ms = 20 + LOOK_AGAIN_MS + RETRY_MS
    assert known.due(RECORDS, soon_ms) == []
    assert known.due({"n": replace(RECORDS["n"], address="h:9")}, soon_ms) == [("n", HOME)], "its record is wrong"
    known.probed("n", HOME, "nothing responds there", 20 + LOOK_AGAIN_MS)
    assert known.due(RECORDS, soon_ms) == [("n", HOME)]


def test_unreachable_node_is_flagged_after_a_delay() -> None:
    known = NodeAddresses()
    known.heard("n", HOME, 0)
    known.probed("n", HOME, "nothing responds there", 0)
    assert not known.doubt("n", GRACE_MS - 1) and not known.found("n")
    assert "advertises h:1, but nothing responds there" in known.doubt("n", GRACE_MS)
    known.heard("n", AWAY, GRACE_MS)
    known.probed("n", HOME, "", GRACE_MS)
    assert not known.found("n"), "the answer came from where it was before"
    known.probed("n", AWAY, "", GRACE_MS)
    assert known.found("n") and not known.doubt("n", 2 * GRACE_MS)


def test_node_that_reports_no_address_is_never_flagged() -> None:
    known = NodeAddresses()
    assert not known.heard("old", None, 0)
    assert known.found("old") and known.due(RECORDS, 1) == [] and not known.doubt("old", 9**9)


def test_address_reported_by_a_silent_node_is_forgotten() -> None:
    known = NodeAddresses()
    known.heard("n", HOME, 0)
    assert known.due(RECORDS, SILENT_MS) == []


@pytest.mark.parametrize(
    ("who", "problem"),
    [
        (PingAnswer("n", "store"), ""),
        (None, "nothing responds there"),
        (PingAnswer("m", "other"), "m responds there"),
        (PingAnswer("n", "other"), "n responds there"),
        (PingAnswer("", ""), "something else responds there"),
    ],
)
def test_probe_result_depends_on_which_process_responds(who: PingAnswer | None, problem: str) -> None:
    assert problem_of("n", "store", who) == problem


def test_wildcard_is_not_a_node_address() -> None:
    assert unusable("0.0.0.0:8001") and unusable("[::]:8001")
    assert not unusable("10.0.0.0:8001") and not unusable("[::1]:8001")


@pytest.mark.parametrize(
    ("status", "zone"), [(NodeStatus.ALIVE, "a"), (NodeStatus.SUSPECT, "z"), (NodeStatus.DEAD, "z")]
)
def test_registration_never_changes_the_address_of_a_joined_node(status: NodeStatus, zone: str) -> None:
    world, command, invalid = World(), RegisterNode("n", "h:9", "z"), RegisterNode("n", "nowhere", "z")
    assert with_own_address(world.state, command) == command
    world.do(RegisterNode("n", "h:8", ""))
    assert with_own_address(world.state, command) == command, "it was only registered"
    world.join("n", "a")
    world.observe("n", status)
    assert with_own_address(world.state, command) == RegisterNode("n", "n:1", zone)
    assert with_own_address(world.state, invalid) == invalid, "it is refused as it came"


def test_verified_node_is_not_flagged_while_too_busy_to_respond() -> None:
    known = NodeAddresses()
    known.heard("n", HOME, 0)
    known.probed("n", HOME, "", 0)
    known.probed("n", HOME, NO_RESPONSE, 0)
    assert not known.doubt("n", BUSY_MS - 1)
    assert "nothing responds there" in known.doubt("n", BUSY_MS) and "check its load" in known.doubt("n", BUSY_MS)
    known.probed("n", HOME, "m responds there", 0)
    assert "--advertise" in known.doubt("n", GRACE_MS)


def in_doubt(name: str) -> Callable[[str], str]:
    return lambda node_id: f"{name} is nowhere" if node_id == name else ""


def test_new_tables_avoid_an_unreachable_node() -> None:
    world = World()
    for name in ("a", "b", "c"):
        world.join(name)
    world.do(BeginCopy(True, "/b", beside=True))
    restored = RestoredTable("restored", 1, 2, "old", "", None)
    for command in (
        CreateTable("orders", 2, 2, ""),
        CreateNamespace("app", ""),
        StageTable("staged", "", 0),
        RestoreTables(1, "b", "/b", (restored,), 0),
        CreateMirror("c2", "t10001", "mirrored", 2, 2),
    ):
        assert prepare_for_log(world.state, command, in_doubt("")) is command
        prepared = prepare_for_log(world.state, command, in_doubt("c"))
        assert isinstance(prepared, ClusterCommand)
        world.do(prepared)
    assert len(world.state.tables) == 5
    assert {member.node_id for shard in world.state.shards.values() for member in shard.birth} == {"a", "b"}
    alone = CreateTable("anywhere", 1, 3, "", avoid=("a", "b", "c"))
    world.do(alone)
    assert len(world.state.shards[f"{list(world.state.tables)[-1]}-0"].birth) == 3, "better than no table"


def test_new_shards_avoid_a_full_disk() -> None:
    world = World()
    for name in ("a", "b", "c"):
        world.join(name)
    world.do(BeginCopy(True, "/b", beside=True))

    def prepared(command: ClusterCommand, full: str = "a", lost: str = "") -> Any:
        return prepare_for_log(world.state, command, in_doubt(lost), full.__contains__)

    for command in (
        InitShards(3, 1),
        CreateTable("orders", 3, 1, ""),
        CreateNamespace("app", ""),
        StageTable("staged", "", 0),
        RestoreTables(1, "b", "/b", (RestoredTable("restored", 3, 1, "old", "", None),), 0),
        CreateMirror("c2", "t10001", "mirrored", 3, 1),
    ):
        world.do(prepared(command))
    assert {member.node_id for shard in world.state.shards.values() for member in shard.birth} == {"b", "c"}
    fewer = world.submit(prepared(CreateTable("three", 1, 3, ""))).reply.message
    assert fewer.endswith("2 replicas, because there are only 2 nodes besides a, which cannot take replicas now")
    assert prepared(AbandonRestore(("default",))).avoid == ("a",)
    assert prepared(CreateTable("more", 1, 1, ""), full="ab", lost="c").avoid == ("c",)


def test_commands_assign_nothing_to_an_unreachable_node() -> None:
    world = World()
    for name in ("a", "b", "c"):
        world.join(name)

    def asked(state: ClusterState, command: ClusterCommand) -> object:
        return prepare_for_log(state, command, in_doubt("c"))

    early = asked(world.state, InitShards(1, 2))
    assert isinstance(early, CommandRejection) and early.passing and early.message == "replication_factor: c is nowhere"
    world.do(HelloNode("d", "d:1", "", "store-d", ""))
    assert not isinstance(prepare_for_log(world.state, InitShards(1, 3), in_doubt("d")), CommandRejection)
    few = prepare_for_log(world.state, InitShards(1, 4), in_doubt("d"))
    assert isinstance(few, CommandRejection) and few.message == "replication_factor: d is nowhere"
    world.create(1, 2)
    assert {member.node_id for member in world.state.shards["shard-0"].members} == {"a", "b"}
    refused: list[tuple[ClusterCommand, str]] = [
        (SetShardReplicas("shard-0", ("a", "c")), "replicas"),
        (MoveReplica("shard-0", "a", "c"), "to_node_id"),
        (SetShardLeader("shard-0", 1, "c"), "leader_node_id"),
    ]
    for command, field in refused:
        answer = asked(world.state, command)
        assert isinstance(answer, CommandRejection) and answer.field == field
    for taken in (
        SetShardReplicas("shard-0", ("b", "a")),
        InitShards(1, 2),
        DrainNode("c", True),
    ):
        assert asked(world.state, taken) is taken
