"""Restores that can be resumed: unfinished tables, who may use them, and how new shards replace those of `default`."""

from __future__ import annotations

from collections.abc import Mapping

import pytest
from flotta_cluster.error_info import ErrorReason
from flotta_cluster.features import Feature
from flotta_cluster.permissions import ALL_TABLES, ANONYMOUS, CLUSTER, Right
from flotta_coordinator import wire
from flotta_coordinator.core.commands.access_commands import CreateCredential, SetGrant
from flotta_coordinator.core.commands.coordinator_commands import FinishUpgrade
from flotta_coordinator.core.commands.copy_commands import (
    AbandonRestore,
    BeginCopy,
    EndCopy,
    FinishRestore,
    HoldDefault,
    RestoredTable,
    RestoreTables,
    SavedGrant,
)
from flotta_coordinator.core.commands.operation_commands import CancelOperation
from flotta_coordinator.core.commands.table_commands import CreateTable, DropTable, SetShardCount
from flotta_coordinator.core.operations.waiting import standing
from flotta_coordinator.core.results import Applied, RejectCode
from flotta_coordinator.core.state import OperationStatus, ShardPhase, Table

from tests.harness.cluster.planner_world import POLICY, World
from tests.unit.coordinator.table_steps import code_and_field, refused

BASE = 1 << 33


@pytest.fixture
def world() -> World:
    world = World()
    for node_id in ("n1", "n2", "n3"):
        world.join(node_id)
    world.tick(60_000)
    return world


def begin(world: World) -> int:
    result = world.submit(BeginCopy(True, "/b/monday", beside=True))
    assert isinstance(result, Applied), result
    return result.reply.operation


def table(name: str, shards: int = 2, *, source: str = "", saved: str = "", **grants: int) -> RestoredTable:
    """`grants`: none for a backup that records permissions, but has no grants."""
    saved_grants = tuple(SavedGrant(name, right) for name, right in grants.items())
    return RestoredTable(name, shards, 3, saved or name, source, saved_grants)


def restore(world: World, *tables: RestoredTable, backup: str = "b1", number: int = 0) -> int:
    number = number or begin(world)
    world.do(RestoreTables(number, backup, "monday", tables, BASE))
    return number


def found(world: World, name: str) -> Table:
    known = world.state.table_named(name)
    assert known is not None
    return known


def fail(world: World, number: int) -> None:
    world.do(EndCopy(number, True, "the admin service that copied was stopped", 8, 3))


def test_tables_refuse_writes_until_fully_restored(world: World) -> None:
    number = restore(world, table("default"), table("orders"))
    for name in ("default", "orders"):
        options = wire.table_options(found(world, name))
        assert options is not None and (options.read_only, options.restoring) == (True, True)
    assert refused(world, SetShardCount("orders", 4)).reason is ErrorReason.TABLE_RESTORING
    finished = world.submit(FinishRestore(number, "10 keys"))
    assert isinstance(finished, Applied) and "unless they are read-only" in finished.reply.message
    assert wire.table_options(found(world, "default")) is None
    assert world.state.operations[number].status is OperationStatus.RUNNING
    assert refused(world, CancelOperation(number)).reason is ErrorReason.NOT_CANCELLABLE
    world.do(EndCopy(number, False, "10 keys", 8, 0))
    assert world.state.operations[number].status is OperationStatus.DONE


def test_only_the_same_backup_resumes_an_interrupted_restore(world: World) -> None:
    first = restore(world, table("default"), table("copy", saved="orders"))
    fail(world, first)
    shards = world.state.shards
    number = begin(world)
    other = RestoreTables(number, "b2", "tuesday", (table("default"),), BASE)
    assert refused(world, other).reason is ErrorReason.TABLE_RESTORING
    wrong = RestoreTables(number, "b1", "monday", (table("copy", saved="people"),), BASE)
    assert refused(world, wrong).reason is ErrorReason.TABLE_RESTORING
    restore(world, table("default", 9), table("copy", saved="orders"), table("new"), number=number)
    assert {name: world.state.shards[name] for name in shards} == shards, "they stay as they are"
    world.do(FinishRestore(number, "all"))
    assert all(table.restoring is None for table in world.state.tables.values())


def notes(world: World) -> list[str]:
    world.run(1)
    return [note.text for note in world.state.notes.values() if note.kind.startswith("restore-")]


def test_missing_rows_are_reported_until_resolved(world: World) -> None:
    number = restore(world, table("orders"), table("people"))
    assert notes(world) == [
        f"orders, people lack rows and cannot be written to until operation {number} has restored them from monday"
    ]
    fail(world, number)
    [text] = notes(world)
    assert "`flotta restore monday` resumes it, `flotta restore monday --abandon` drops the partial data" in text
    world.do(AbandonRestore(tuple(world.state.tables)))
    assert notes(world) == []


def test_missing_rows_are_not_reported_once_restore_completes(world: World) -> None:
    number = restore(world, table("orders"))
    assert len(notes(world)) == 1 == len(standing(world.state, {}))
    world.do(FinishRestore(number, "10 keys"))
    assert world.state.notes and standing(world.state, {}) == [], "though the planner has not looked yet"


def test_restore_after_an_abandoned_one_reuses_no_visible_version(world: World) -> None:
    restore(world, table("default"))
    world.do(AbandonRestore(("default",)))
    before = max(shard.revision_base for shard in world.state.shards.values())
    world.do(HoldDefault(number := begin(world)))
    world.do(RestoreTables(number, "b2", "tuesday", (table("default"),), 5))
    assert min(shard.revision_base for shard in world.state.shards.values()) >= before


def test_unknown_saved_permission_is_refused(world: World) -> None:
    wrong = RestoreTables(begin(world), "b1", "monday", (table("orders", app=9),), BASE)
    assert refused(world, wrong).message.startswith("right")


def test_restore_completes_even_if_its_service_exits_before_reporting(world: World) -> None:
    number = restore(world, table("orders"))
    world.do(FinishRestore(number, "10 keys"))
    world.run(1)
    world.tick(POLICY.copy_silent_ms + 1)
    world.run(2)
    ended = world.state.operations[number]
    assert (ended.status, ended.outcome) == (OperationStatus.DONE, "10 keys")


def test_default_shards_are_replaced_only_while_held_for_this_restore(world: World) -> None:
    world.create(4, 3)
    groups = {shard.group_id for shard in world.state.shards.values()}
    number = begin(world)
    order = RestoreTables(number, "b1", "monday", (table("default", 3),), BASE)
    assert code_and_field(refused(world, order)) == (RejectCode.ALREADY_EXISTS, "name")
    world.do(HoldDefault(number))
    options = wire.table_options(found(world, "default"))
    assert options is not None and options.read_only
    world.do(order)
    shards = world.state.shards.values()
    assert {shard.shard_id for shard in shards} == {"shard-0", "shard-1", "shard-2"}
    assert {(shard.epoch, shard.revision_base, shard.phase) for shard in shards} == {(2, BASE, ShardPhase.CREATING)}
    assert groups.isdisjoint(shard.group_id for shard in shards)
    gone = {
        group for group_range in world.state.former.groups for group in range(group_range.first, group_range.last + 1)
    }
    assert gone == groups, "or nodes would keep their replicas"
    world.converge(100)
    assert all(shard.phase is ShardPhase.ACTIVE for shard in world.state.shards.values())


@pytest.mark.parametrize("how", ["failed", "cancelled", "silent"])
def test_default_accepts_writes_once_a_restore_releases_its_hold(world: World, how: str) -> None:
    world.create(4, 3)
    number = begin(world)
    world.do(HoldDefault(number))
    if how == "failed":
        fail(world, number)
    elif how == "cancelled":
        world.do(CancelOperation(number))
    else:
        world.run(1)
        world.tick(POLICY.copy_silent_ms + 1)
        world.run(2)
    assert found(world, "default").restoring is None and len(world.state.shards) == 4


def test_an_abandoned_restore_leaves_default_empty_and_drops_the_others(world: World) -> None:
    number = restore(world, table("default"), table("orders"))
    before = {shard.group_id for shard in world.state.shards.values()}
    world.do(AbandonRestore(tuple(world.state.tables)))
    assert world.state.operations[number].status is OperationStatus.CANCELLED
    assert world.state.table_named("orders") is None and found(world, "default").restoring is None
    shards = [shard for shard in world.state.shards.values() if shard.table == "default"]
    assert before.isdisjoint(shard.group_id for shard in shards)
    assert min(shard.revision_base for shard in shards) > BASE
    assert code_and_field(refused(world, AbandonRestore(("default",)))) == (RejectCode.NOT_FOUND, "tables")


def may(world: World, name: str) -> Mapping[str, int]:
    """What each credential may do with a table."""
    known = {ANONYMOUS: 3} if ANONYMOUS not in world.state.credentials else {}
    return known | {
        credential.name: credential.permission_on(found(world, name).table_id)
        for credential in world.state.credentials.values()
    }


def credential(world: World, name: str, scope: str, right: int) -> None:
    if name != ANONYMOUS and name not in world.state.credentials:
        world.do(CreateCredential(name, "", "test"))
    world.do(SetGrant(name, scope, right, 0, 0, 0, "test"))


def test_copy_keeps_the_restrictions_of_the_saved_table(world: World) -> None:
    credential(world, "app", ALL_TABLES, Right.NONE)
    credential(world, "search", ALL_TABLES, Right.READ)
    restore(world, table("secrets", anonymous=0, app=2, search=0), table("open"), table("read", anonymous=1))
    assert may(world, "secrets") == {ANONYMOUS: 0, "app": 2, "search": 0}
    assert may(world, "open") == {ANONYMOUS: 3, "app": 0, "search": 1}
    assert may(world, "read") == {ANONYMOUS: 1, "app": 0, "search": 1}
    closed = {name: found(world, name).options.closed for name in ("secrets", "open", "read")}
    assert closed == {"secrets": True, "open": False, "read": True}


def test_copy_is_never_more_open_than_its_source_last_was(world: World) -> None:
    world.do(CreateTable("secrets", 1, 3, ""))
    world.converge(100)
    source = found(world, "secrets").table_id
    credential(world, "app", source, Right.WRITE)
    credential(world, ANONYMOUS, source, Right.NONE)  # after the backup
    first = restore(world, table("beside", source=source, saved="secrets"))
    assert may(world, "beside") == {ANONYMOUS: 0, "app": 2}
    fail(world, first)
    world.do(DropTable(source))
    restore(world, table("later", source=source, saved="secrets"))
    assert may(world, "later")[ANONYMOUS] == 0


def test_closed_names_stay_closed_in_a_multi_table_restore(world: World) -> None:
    for name in ("orders", "people"):
        world.do(CreateTable(name, 1, 3, ""))
        credential(world, ANONYMOUS, found(world, name).table_id, Right.NONE)
    for table_id in list(world.state.tables):
        world.report(f"{table_id}-0")
        world.do(DropTable(table_id))
        world.report(f"{table_id}-0", sealed=True, revision=9)
    assert not world.state.tables
    restore(world, table("orders", anonymous=3), table("people", anonymous=3))
    assert may(world, "orders") == may(world, "people") == {ANONYMOUS: 0}


def test_closed_cluster_stays_closed_when_restoring_open_tables(world: World) -> None:
    credential(world, ANONYMOUS, ALL_TABLES, Right.NONE)
    restore(world, table("orders", anonymous=3))
    assert may(world, "orders") == {ANONYMOUS: 0}


def test_unknown_permissions_close_the_table_if_credentials_exist(world: World) -> None:
    silent = RestoredTable("orders", 1, 3, "orders", "", None)
    first = restore(world, silent)
    assert may(world, "orders") == {ANONYMOUS: 3}, "there is no token with which it could be read"
    fail(world, first)
    credential(world, "app", ALL_TABLES, Right.WRITE)
    restore(world, RestoredTable("people", 1, 3, "people", "", None))
    assert may(world, "people") == {ANONYMOUS: 0, "app": 2}


def test_restore_grants_nothing_to_anonymous(world: World) -> None:
    world.do(FinishUpgrade(Feature.DERIVED_GRANTS.level, derives_grants=True))
    restore(world, table("orders", anonymous=Right.READ))
    anonymous = world.state.credentials[ANONYMOUS]
    assert may(world, "orders") == {ANONYMOUS: Right.READ}
    assert not any(anonymous.granted_on(scope) for scope in (found(world, "orders").table_id, "default", CLUSTER))


def test_saved_revocation_applies_to_a_credential_that_is_created_later(world: World) -> None:
    world.do(FinishUpgrade(Feature.DERIVED_GRANTS.level, derives_grants=True))
    restore(world, table("salaries", intern=Right.NONE, billing=Right.WRITE))
    for name in ("intern", "billing"):
        credential(world, name, ALL_TABLES, Right.READ)
    permissions = may(world, "salaries")
    assert (permissions["intern"], permissions["billing"]) == (Right.NONE, Right.READ)
    assert [limit.credential for limit in found(world, "salaries").saved_limits] == ["billing"]


@pytest.mark.parametrize(
    ("on_all_tables", "expected"),
    [
        ([], Right.NONE),
        ([Right.READ], Right.READ),
        ([Right.ADMIN], Right.WRITE),
        ([Right.READ, Right.ADMIN], Right.WRITE),
        ([Right.WRITE, Right.ADMIN], Right.WRITE),
        ([Right.ADMIN, Right.NONE], Right.NONE),
    ],
)
def test_saved_permission_limits_a_credential_that_is_created_later(world: World, on_all_tables, expected) -> None:
    world.do(FinishUpgrade(Feature.DERIVED_GRANTS.level, derives_grants=True))
    restore(world, table("salaries", billing=Right.WRITE))
    world.do(CreateCredential("billing", "", "test"))
    for right in on_all_tables:
        credential(world, "billing", ALL_TABLES, right)
    assert may(world, "salaries")["billing"] == expected


def test_grant_for_a_restored_table_replaces_its_saved_limit(world: World) -> None:
    world.do(FinishUpgrade(Feature.DERIVED_GRANTS.level, derives_grants=True))
    restore(world, table("salaries", billing=Right.READ))
    credential(world, "billing", found(world, "salaries").table_id, Right.ADMIN)
    credential(world, "billing", ALL_TABLES, Right.WRITE)
    assert may(world, "salaries")["billing"] == Right.ADMIN
    assert not found(world, "salaries").saved_limits
