"""The lifecycle of indexes in the coordinators."""

from __future__ import annotations

from dataclasses import replace

import pytest
from flotta_cluster.error_info import ErrorReason
from flotta_coordinator import wire
from flotta_coordinator.core.commands.index_commands import (
    CreateIndex,
    DeclareIndex,
    DropIndex,
    FinishIndex,
    MirrorIndexes,
)
from flotta_coordinator.core.commands.table_commands import ReplaceTable, SetShardCount, SetTableOptions
from flotta_coordinator.core.index_records import IndexedField, TableIndexSpec
from flotta_coordinator.core.indexes.index_reports import IndexReports
from flotta_coordinator.core.results import RejectCode
from flotta_proto.flotta.cluster_pb2 import IndexReport

from tests.harness.cluster.planner_world import World
from tests.unit.coordinator.table_steps import code_and_field, make, refused, seal, stage, world_of

DUPLICATES = {"phase": IndexReport.DUPLICATES, "duplicates": [{"value": b"s:ann#", "keys": [b"secret", b"other"]}]}


@pytest.fixture
def world() -> World:
    return world_of()


def spec(name="email", *, unique=False):
    return TableIndexSpec(name, (IndexedField("email", 1),), unique)


def create(world, table, wanted):
    world.do(CreateIndex(table.table_id, wanted))
    return world.state.tables[table.table_id].index_named(wanted.name).id


def reported(world, table, index_id, *by_shard):
    reports, shards = IndexReports(), world.state.shards_of(table.table_id)
    sent = [IndexReport(group_id=s.group_id, index_id=index_id, **f) for s, f in zip(shards, by_shard, strict=False)]
    for node_id in world.state.nodes:
        reports.take(node_id, sent)
    return reports


def test_late_commands_do_not_reach_a_newer_index(world):
    table = make(world, "users", 1)
    first = create(world, table, spec())
    assert create(world, table, spec()) == first
    assert code_and_field(refused(world, CreateIndex(table.table_id, spec(unique=True)))) == (
        RejectCode.ALREADY_EXISTS,
        "name",
    )
    world.do(DropIndex(table.table_id, first))
    assert create(world, table, spec()) > first
    before = world.state
    world.do(DropIndex(table.table_id, first))
    world.do(FinishIndex(table.table_id, first))
    assert refused(world, MirrorIndexes(table.table_id, ())).reason is ErrorReason.NOT_MIRROR
    assert world.state == before


def test_declared_index_keeps_its_id_and_never_stops_being_strict(world):
    table = make(world, "users", 1)
    lenient = replace(spec(), extraction=2)
    index_id = create(world, table, lenient)
    world.do(FinishIndex(table.table_id, index_id))
    for is_strict in (False, False, True, True):
        world.do(DeclareIndex(table.table_id, index_id, is_strict))
        (index,) = world.state.tables[table.table_id].indexes
        assert (index.id, index.ready) == (index_id, True)
        assert index.spec == replace(lenient, strict=is_strict, skips_invalid=not is_strict)
    first_extraction = create(world, table, spec("old"))
    for number, is_strict in ((index_id, False), (first_extraction, True), (first_extraction + 1, True)):
        assert refused(world, DeclareIndex(table.table_id, number, is_strict)).reason is ErrorReason.INDEX_CONFLICT


def test_definitions_of_all_tables_share_a_limit(world, monkeypatch):
    monkeypatch.setattr("flotta_coordinator.core.indexes.index_transitions.DEFINITIONS_BYTES_MAX", 100)
    create(world, make(world, "users", 1), spec())
    assert refused(world, CreateIndex(make(world, "more", 1).table_id, spec())).reason is ErrorReason.LIMIT_REACHED


def test_builds_and_resharding_exclude_each_other(world):
    table = make(world, "users", 2)
    index_id = create(world, table, spec())
    assert refused(world, SetShardCount("users", 4)).reason is ErrorReason.INDEX_CONFLICT
    world.do(FinishIndex(table.table_id, index_id))
    world.do(SetShardCount("users", 4))
    for command in (CreateIndex(table.table_id, spec("other")), DropIndex(table.table_id, index_id)):
        assert refused(world, command).reason is ErrorReason.RESHARDING


def test_unique_index_needs_one_shard(world):
    assert (
        refused(world, CreateIndex(make(world, "many", 2).table_id, spec(unique=True))).reason
        is ErrorReason.INDEX_CONFLICT
    )
    table = make(world, "users", 1)
    index_id, grow = create(world, table, spec(unique=True)), SetTableOptions(table.table_id, None, None, grow=True)
    world.do(FinishIndex(table.table_id, index_id))
    assert refused(world, SetShardCount("users", 2)).reason is ErrorReason.INDEX_CONFLICT
    assert refused(world, grow).reason is ErrorReason.CANNOT_GROW
    world.do(DropIndex(table.table_id, index_id))
    world.do(grow)
    assert refused(world, CreateIndex(table.table_id, spec(unique=True))).reason is ErrorReason.INDEX_CONFLICT


def test_build_ends_with_its_last_shard_and_reports_a_stall(world):
    table, ready = make(world, "users", 2), {"phase": IndexReport.READY}
    index_id = create(world, table, spec())
    for second in ([], [{"phase": IndexReport.VERIFYING}], [{"waits_for": "the disk is full"}]):
        reports = reported(world, table, index_id, ready, *second)
        assert not list(reports.finished_builds(world.state))
    (note,) = reports.notes(world.state)
    assert note.text == "the build of index email of users is blocked: the disk is full"
    reports = reported(world, table, index_id, ready, ready)
    assert list(reports.finished_builds(world.state)) == [FinishIndex(table.table_id, index_id)]


def test_keys_of_duplicates_are_not_public(world):
    table = make(world, "users", 1)
    reports = reported(world, table, create(world, table, spec(unique=True)), DUPLICATES)
    world.do(*reports.finished_builds(world.state))
    table, (note,) = world.state.table_named("users"), reports.notes(world.state)
    assert "secret" in reports.status(world.state, table, table.indexes[0]).error
    assert note.kind == "index-duplicates" and wire.table_options(table).indexes[0].error
    assert "secret" not in f"{note} {wire.table_record(table)} {world.state.decisions}"


def test_replacement_inherits_the_newest_indexes_despite_duplicates(world):
    old = make(world, "users", 1)
    create(world, old, spec(unique=True))
    dropped = create(world, old, spec("dropped"))
    new = stage(world, "users")
    world.do(*reported(world, new, new.index_named("email").id, DUPLICATES).finished_builds(world.state))
    world.do(DropIndex(old.table_id, dropped))
    create(world, old, spec("late"))
    world.do(ReplaceTable(new.table_id))
    seal(world, old, 0)
    indexes = world.state.table_named("users").indexes
    assert [(index.spec.name, index.ready) for index in indexes] == [("email", True), ("late", False)]
