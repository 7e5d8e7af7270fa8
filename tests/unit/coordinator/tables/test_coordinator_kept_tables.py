"""Kept tables: their names, permissions and retention, and the random ids of tables."""

from __future__ import annotations

from dataclasses import replace

import pytest
from flotta_backup.format.saved_permissions import options_of
from flotta_cluster.features import Feature
from flotta_cluster.permissions import ALL_TABLES, ANONYMOUS, Right
from flotta_cluster.shard_map import ShardMap
from flotta_cluster.tables.table_names import table_name_fault
from flotta_cluster.tables.table_records import chosen_tables
from flotta_coordinator import wire
from flotta_coordinator.core.commands.access_commands import CreateCredential, SetGrant
from flotta_coordinator.core.commands.coordinator_commands import FinishUpgrade
from flotta_coordinator.core.commands.mirror_commands import (
    CopyMirror,
    DropKept,
    DropMirror,
    KeepRows,
    LimitMirror,
    NoteSource,
    RestoreKept,
    SetAsideMirror,
)
from flotta_coordinator.core.commands.table_commands import CreateTable, DropTable, IdentifyTables
from flotta_coordinator.core.credentials import OPEN
from flotta_coordinator.core.deltas import Delta
from flotta_coordinator.core.draft import Draft
from flotta_coordinator.core.mirroring.kept_tables import expired_tables, kept_for_copy, kept_table_advice
from flotta_coordinator.core.transitions import apply
from flotta_proto.flotta.access_pb2 import AccessState

from tests.unit.coordinator.mirror_table_steps import APP, BAD, EXISTS, ORDERS, ROME, UNMET, now, retry, shown
from tests.unit.coordinator.table_steps import refused, world_of

WEEK_MS = 7 * 86_400_000


def set_aside(world, order=ORDERS):
    table_id = now(world, order).table_id
    world.do(SetAsideMirror(table_id, ROME, order.source_id, WEEK_MS, 500))
    return world.state.tables[table_id]


def keep_rows(world, order=ORDERS):
    table = now(world, order)
    world.do(KeepRows(table.table_id, table.mirror.copy, WEEK_MS))
    return kept_for_copy(world.state, table.table_id, table.mirror.copy, replaced=False)


def permission(world, name, table):
    return world.state.credentials.get(name, OPEN).permission_on(table.table_id)


def grant(world, name, scope, right):
    world.do(SetGrant(name, scope, right, 0, 0, 0, "ann"))


either_way = pytest.mark.parametrize("keep", [set_aside, keep_rows])


@either_way
def test_kept_table_has_the_grants_of_its_mirror(keep):
    world = world_of()
    table = shown(world, replace(ORDERS, anonymous=0))
    for name, right in (("billing", Right.READ), ("search", Right.NONE)):
        world.do(CreateCredential(name, "", "ann"))
        grant(world, name, ALL_TABLES, Right.WRITE)
        grant(world, name, table.table_id, right)
    kept = keep(world)
    assert [permission(world, name, kept) for name in (ANONYMOUS, "billing", "search")] == [0, Right.READ, 0]
    assert kept.options.closed


def test_kept_rows_close_with_their_mirror_and_never_open_with_it():
    world = world_of()
    table = shown(world, replace(ORDERS, anonymous=3))
    kept = keep_rows(world)
    world.do(LimitMirror(table.table_id, Right.READ))
    assert permission(world, ANONYMOUS, kept) == Right.READ
    grant(world, ANONYMOUS, table.table_id, Right.ADMIN)
    assert permission(world, ANONYMOUS, kept) == Right.READ

    world.do(CreateCredential("search", "", "ann"))
    grant(world, "search", table.table_id, Right.NONE)
    grant(world, "search", ALL_TABLES, Right.READ)
    assert permission(world, "search", kept) == Right.NONE

    world.do(CreateCredential("reports", "", "ann"))
    grant(world, "reports", table.table_id, Right.READ)
    grant(world, "reports", ALL_TABLES, Right.ADMIN)
    assert permission(world, "reports", kept) == Right.NONE


@either_way
def test_kept_table_is_read_only_noted_and_in_no_default_backup(keep):
    world = world_of()
    shown(world)
    kept = keep(world)
    state = wire.cluster_state(world.state, wire.MapScope.ALL)
    assert kept.name not in [table.name for table in chosen_tables(state, None)]
    assert chosen_tables(state, [kept.name])[0].options.read_only
    assert "read_only" not in options_of(chosen_tables(state, [kept.name])[0], AccessState())
    (advice,) = kept_table_advice(world.state)
    assert (advice.subject, advice.is_problem) == (kept.name, False)


@either_way
def test_kept_table_is_dropped_only_after_its_retention(keep):
    world = world_of()
    shown(world)
    kept = keep(world)
    until_ms = kept.kept.until_ms
    assert (expired_tables(world.state, until_ms - 1), expired_tables(world.state, until_ms)) == (
        [],
        [DropKept(kept.table_id)],
    )
    assert refused(world, DropKept(kept.table_id)).code is UNMET
    assert apply(world.state, DropKept(kept.table_id), until_ms).state.tables[kept.table_id].dropping
    world.do(RestoreKept(kept.table_id, "old"))
    assert not hasattr(apply(world.state, DropKept(kept.table_id), until_ms), "state")


def test_each_copy_has_its_own_kept_table():
    world = world_of()
    table = shown(world)
    first = keep_rows(world)
    assert keep_rows(world).table_id == first.table_id
    world.do(CopyMirror(table.table_id, "", 0, 0))
    assert refused(world, KeepRows(table.table_id, 1, WEEK_MS)).code is UNMET
    assert keep_rows(world).table_id != first.table_id


def test_name_of_a_table_that_is_set_aside_is_free_and_its_versions_continue():
    world = world_of()
    shown(world)
    kept = set_aside(world)
    assert "already" in retry(world, SetAsideMirror(kept.table_id, ROME, ORDERS.source_id, WEEK_MS, 500))
    world.do(CreateTable("orders", 1, 3, ""))
    (shard,) = world.state.shards_of(world.state.table_named("orders").table_id)
    assert shard.revision_base > 500
    assert refused(world, RestoreKept(kept.table_id, "orders")).code is EXISTS


def test_kept_name_is_valid_and_takes_no_users_name():
    world = world_of()
    order = replace(ORDERS, name="x" * 200)
    number = shown(world, order).number
    taken = f"{'x' * (194 - len(str(number)))}.kept-{number}"
    world.do(CreateTable(taken, 1, 3, ""))
    name = set_aside(world, order).name
    assert not table_name_fault(name) and name.endswith(f".kept-{number + 1}")


def test_namespace_is_restored_only_as_a_namespace():
    world = world_of()
    shown(world, APP)
    kept = set_aside(world, APP)
    assert refused(world, RestoreKept(kept.table_id, "app")).code is BAD
    world.do(RestoreKept(kept.table_id, "ns/app"))
    retry(world, RestoreKept(kept.table_id, "ns/app"))


def test_users_own_drop_keeps_nothing():
    world = world_of()
    table_id = shown(world).table_id
    world.do(DropTable(table_id))
    assert world.state.tables[table_id].dropping and not any(table.kept for table in world.state.tables.values())


def test_only_an_operator_removes_rows_of_a_mirror_that_has_stopped_for_a_rollback():
    world = world_of()
    table_id = shown(world).table_id
    world.do(NoteSource(table_id, 1, 0, rolled_back=True))
    assert refused(world, DropMirror(table_id, ROME, ORDERS.source_id)).code is UNMET
    assert refused(world, SetAsideMirror(table_id, ROME, ORDERS.source_id, WEEK_MS, 0)).code is UNMET
    assert refused(world, CopyMirror(table_id, "t10099", 0, 1, replaces=True)).code is UNMET
    world.do(CopyMirror(table_id, "", 0, 1, guarded=True))
    assert now(world).mirror.rolled_back
    world.do(CopyMirror(table_id, "", 0, 2, by_operator=True))
    assert not now(world).mirror.rolled_back


def test_tables_with_the_same_id_differ_in_their_uid():
    """As after a rollback of the coordinators."""
    state = world_of().state
    first, second = (apply(state, CreateTable("t", 1, 3, "", seed=seed), 0).state.table_named("t") for seed in (1, 2))
    assert first.table_id == second.table_id and 0 != first.uid != second.uid != 0


def test_older_tables_get_a_uid_once():
    world = world_of()
    world.do(CreateTable("old", 1, 3, ""))
    assert not world.state.table_named("old").uid
    world.do(IdentifyTables(seed=1))
    assert world.state.table_named("old").uid and not world.state.default_table.uid
    retry(world, IdentifyTables(seed=2))


def test_gateway_learns_the_uid_of_a_dropped_table_that_it_never_saw():
    world = world_of()
    before = ShardMap().with_state(wire.cluster_state(world.state, wire.MapScope.ALL))
    world.do(CreateTable("brief", 1, 3, "", seed=1))
    table = world.state.table_named("brief")
    draft = Draft(world.state, 0)
    draft.remove_table(table.table_id)
    state = draft.finish("").state
    delta = wire.delta_message(state, Delta(before.version, state.map_version, tables=(table.table_id,)))
    assert before.with_delta(delta).dropped_uids == (table.uid,)


@pytest.mark.parametrize("flaw", [None, "restored meanwhile", "replaced twice", "unsaved shard"])
def test_replaced_table_is_whole_only_if_one_kept_table_got_all_its_rows(flaw):
    world = world_of()
    table_id = shown(world).table_id
    world.do(CopyMirror(table_id, "t10099", 0, 1, replaces=True))
    if flaw == "replaced twice":
        world.do(CopyMirror(table_id, "t10100", 0, 2, replaces=True))
    copy = world.state.tables[table_id].mirror.copy
    keep = KeepRows(table_id, copy, WEEK_MS, replaced=True)
    world.do(keep)
    first = kept_for_copy(world.state, table_id, copy, replaced=True)
    assert not first.kept.whole
    if flaw == "restored meanwhile":
        world.do(RestoreKept(first.table_id, "some-orders"))
        world.do(keep)
    world.do(NoteSource(table_id, copy, 0, rolled_back=False, replaced=True, saved=flaw != "unsaved shard"))
    assert kept_for_copy(world.state, table_id, copy, replaced=True).kept.whole == (flaw is None)


@pytest.mark.parametrize("on_all", [Right.READ, Right.WRITE])
def test_revoking_all_tables_closes_a_kept_table_that_was_never_granted(on_all):
    world = world_of()
    world.do(FinishUpgrade(Feature.DERIVED_GRANTS.level, derives_grants=True))
    orders = shown(world, replace(ORDERS, anonymous=0))
    for name in ("app", "reports"):
        world.do(CreateCredential(name, "", "ann"))
        grant(world, name, ALL_TABLES, on_all)
    grant(world, "reports", orders.table_id, Right.READ)
    kept = keep_rows(world)
    for name in ("app", "reports"):
        grant(world, name, orders.table_id, Right.READ)
        assert permission(world, name, kept) == Right.READ
        grant(world, name, ALL_TABLES, Right.NONE)
        assert permission(world, name, orders) == Right.READ
    assert [permission(world, name, kept) for name in ("app", "reports")] == [Right.NONE, Right.READ]


def test_limit_of_a_source_grants_nothing_to_anonymous():
    world = world_of()
    world.do(FinishUpgrade(Feature.DERIVED_GRANTS.level, derives_grants=True))
    orders = shown(world, replace(ORDERS, anonymous=int(Right.READ)))
    tables = (orders, keep_rows(world))

    def granted():
        return [world.state.credentials[ANONYMOUS].granted_on(table.table_id) for table in tables]

    assert permission(world, ANONYMOUS, orders) == Right.READ and granted() == [Right.NONE] * 2
    grant(world, ANONYMOUS, ALL_TABLES, Right.ADMIN)
    assert granted() == [Right.READ] * 2
    grant(world, ANONYMOUS, ALL_TABLES, Right.NONE)
    assert [permission(world, ANONYMOUS, table) for table in tables] == [Right.NONE] * 2
