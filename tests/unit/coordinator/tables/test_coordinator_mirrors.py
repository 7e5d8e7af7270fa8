"""Mirrors: how a table becomes one, is copied again, and is promoted; who may use it; and what is refused."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest
from flotta_cluster.error_info import ErrorReason
from flotta_cluster.permissions import ALL_TABLES, ANONYMOUS, CLUSTER, Right
from flotta_coordinator import wire
from flotta_coordinator.core.codec import decode, encode, to_plain
from flotta_coordinator.core.commands.copy_commands import BeginCopy, HoldDefault, RestoredTable, RestoreTables
from flotta_coordinator.core.commands.mirror_commands import (
    CancelMirror,
    CommitMirror,
    CopyMirror,
    DropMirror,
    FinishMirror,
    PromoteMirror,
    RejoinMirror,
    ShowMirror,
)
from flotta_coordinator.core.commands.table_commands import (
    CreateNamespace,
    CreateTable,
    DropTable,
    ReplaceTable,
    SetShardCount,
    SetTableOptions,
)
from flotta_coordinator.core.mirroring.reported_mirrors import reported_mirrors
from flotta_coordinator.core.operation_progress import running
from flotta_coordinator.core.results import Applied, RejectCode
from flotta_coordinator.core.state import MirrorRecord, OperationKind, Promotion, Table, TableOptions, Takeover
from flotta_coordinator.core.tables.staged_tables import WRITES_MEANWHILE, staged
from flotta_proto.flotta.gateways_pb2 import Gateway
from flotta_proto.flotta.mirror_pb2 import MirrorStatus
from flotta_proto.kvdb.coordinator_pb2 import MirrorOf

from tests.harness.cluster.planner_world import World
from tests.unit.coordinator.credential_steps import create, grant
from tests.unit.coordinator.mirror_table_steps import (
    APP,
    BAD,
    DEFAULT,
    EXISTS,
    ORDERS,
    ROME,
    SOURCE,
    UNMET,
    mirror,
    now,
    retry,
    shown,
)
from tests.unit.coordinator.table_steps import make, refused, rejection_in, seal, stage, world_of

pytestmark = pytest.mark.slow

NOT_FOUND = RejectCode.NOT_FOUND


@pytest.fixture
def world() -> World:
    return world_of()


# --- the life of a mirror ---------------------------------------------------------------------------------------------


def test_a_mirror_is_hidden_until_all_rows_are_copied(world: World) -> None:
    table = mirror(world)
    assert table.name == f"orders/restore-{table.number}" and world.state.table_named("orders") is None
    assert (table.num_shards, table.replication_factor, table.tags) == (2, 3, False)
    expected = MirrorOf(cluster_id=ROME, table_id=SOURCE, copy=1, name="orders")
    options = wire.table_options(table)
    assert options is not None and (options.read_only, options.restoring, options.mirror) == (True, False, expected)
    assert retry(world, ORDERS) == f"{table.name} is already a mirror of this table"

    world.do(ShowMirror(table.table_id))
    assert world.state.table_named("orders") == replace(table, name="orders", stands_for="")
    options = wire.table_options(now(world))
    assert options is not None and (options.read_only, options.mirror.name) == (True, "")
    assert retry(world, ShowMirror(table.table_id)) == f"{table.table_id} is already named orders"
    assert retry(world, ORDERS) == "orders is already a mirror of this table"


def test_a_mirror_of_a_table_with_tags_has_tags(world: World) -> None:
    assert mirror(world, replace(ORDERS, source_id="g10007")).table_id.startswith("g")


def test_versions_exceed_all_earlier_versions_under_that_name(world: World) -> None:
    old = make(world, "orders", 1)
    world.do(DropTable(old.table_id))
    rejection = refused(world, ORDERS)
    assert rejection.passing and rejection_in(rejection).reason is ErrorReason.TABLE_DROPPING
    seal(world, old, 0, revision=70)
    table = mirror(world)
    bases = {shard.revision_base for shard in world.state.shards.values() if shard.table == table.table_id}
    assert bases == {70 + WRITES_MEANWHILE}


def test_a_new_copy_has_the_next_number(world: World) -> None:
    table = shown(world)
    world.do(CopyMirror(table.table_id, "", 0, 0))
    assert now(world).mirror == MirrorRecord(ROME, SOURCE, copy=2)
    assert retry(world, CopyMirror(table.table_id, "", 0, 1)) == "copy 2 of orders is already in progress"
    world.do(CopyMirror(table.table_id, "t10020", 2, 2))
    assert world.state.tables[table.table_id].mirror == MirrorRecord(ROME, "t10020", copy=3)
    assert running(world.state, (OperationKind.SHARD_COUNT,), table.table_id) is None, "it has 2 shards already"


@pytest.mark.parametrize("wanted", [1, 4])
def test_a_mirror_gets_as_many_shards_as_its_source(world: World, wanted: int) -> None:
    table = shown(world)
    result = world.submit(CopyMirror(table.table_id, "", wanted, 1))
    assert isinstance(result, Applied), result
    operation = world.state.operations[result.reply.operation]
    assert (operation.kind, operation.before, operation.target) == (OperationKind.SHARD_COUNT, 2, str(wanted))
    assert f"the source of orders has {wanted} shard" in world.sentences[-1 if wanted == 4 else -2]
    assert now(world).mirror == MirrorRecord(ROME, SOURCE, copy=2)
    assert refused(world, CopyMirror(table.table_id, "", 3, 0)).reason is ErrorReason.OPERATION_RUNNING
    if wanted == 4:
        for index in (0, 1):
            world.report(f"{table.table_id}-{index}", shard_count=4)
        for index in (2, 3):
            world.report(f"{table.table_id}-{index}")
    else:
        world.report(f"{table.table_id}-0", caught_up=operation.number)
        world.report(f"{table.table_id}-1", sealed=True)
        world.report(f"{table.table_id}-0", shard_count=1)
    assert (now(world).num_shards, now(world).mirror) == (wanted, MirrorRecord(ROME, SOURCE, copy=2))


def test_operators_cannot_reshard_a_mirror(world: World) -> None:
    shown(world)
    rejection = refused(world, SetShardCount("orders", 4))
    text = "table: orders is a mirror, which always has as many shards as its source: change their number there"
    assert (rejection.code, rejection.message) == (UNMET, text)


def test_a_promoted_mirror_is_an_ordinary_table(world: World) -> None:
    table = shown(world)
    assert refused(world, FinishMirror(table.table_id)).reason is ErrorReason.NOT_PROMOTING
    world.do(PromoteMirror("orders", False))
    began = now(world).mirror.began
    assert now(world).mirror == MirrorRecord(ROME, SOURCE, promotion=Promotion.PLANNED, began=began)
    options = wire.table_options(now(world))
    assert options is not None and options.mirror.promotion == MirrorOf.PLANNED
    assert retry(world, PromoteMirror("orders", False)) == "orders is already being promoted"
    world.do(CopyMirror(table.table_id, "", 0, 0))
    world.do(PromoteMirror("orders", True))
    assert now(world).mirror == MirrorRecord(ROME, SOURCE, copy=2, promotion=Promotion.UNSAFE, began=began), (
        "the source was lost meanwhile"
    )
    assert retry(world, PromoteMirror("orders", False)) == "orders is already being promoted"
    assert refused(world, CopyMirror(table.table_id, "", 0, 0)).reason is ErrorReason.PROMOTING
    world.do(FinishMirror(table.table_id))
    promoted = world.state.table_named("orders")
    assert promoted == replace(table, mirror=None) and wire.table_options(promoted) is None
    assert retry(world, FinishMirror(table.table_id)) == "orders is no longer a mirror"
    for unsafe in (False, True):
        assert retry(world, PromoteMirror("orders", unsafe)) == "orders is already an ordinary table"
    assert refused(world, ORDERS).code is EXISTS


def test_planned_promotion_is_cancellable_until_shards_stop_mirroring(world: World) -> None:
    table_id, before = shown(world).table_id, now(world)
    assert "orders follows its source" in retry(world, CancelMirror(table_id))
    world.do(PromoteMirror("orders", False, cancellable=True))
    first = now(world).mirror.began
    world.do(CancelMirror(table_id))
    assert now(world) == before
    assert refused(world, CommitMirror(table_id, first)).reason is ErrorReason.NOT_PROMOTING
    world.do(PromoteMirror("orders", False, cancellable=True))
    text = "table_id: this promotion of orders was cancelled"
    assert refused(world, CommitMirror(table_id, first)).message == text, "a gateway that missed the cancellation"
    world.do(CommitMirror(table_id, now(world).mirror.began))
    assert now(world).mirror.promotion is Promotion.UNSAFE
    retry(world, CommitMirror(table_id, now(world).mirror.began))
    rejection = refused(world, CancelMirror(table_id))
    assert rejection_in(rejection).reason is ErrorReason.NOT_CANCELLABLE


def test_promotion_from_an_earlier_release_continues_unchanged(world: World) -> None:
    """Its shards may end their mirror at any time, so there is no way back."""
    table_id = shown(world).table_id
    world.do(PromoteMirror("orders", False))
    assert now(world).mirror == MirrorRecord(ROME, SOURCE, promotion=Promotion.PLANNED)
    assert refused(world, CancelMirror(table_id)).reason is ErrorReason.NOT_CANCELLABLE
    world.do(FinishMirror(table_id))
    promoted = world.state.table_named("orders")
    assert promoted is not None and promoted.mirror is None


def test_mirror_is_dropped_only_while_following_the_dropped_source(world: World) -> None:
    """A gateway that was cut off from the coordinators may not have learned of its promotion."""
    table_id = shown(world).table_id
    assert refused(world, DropMirror(table_id, ROME, "t9")).reason is ErrorReason.SOURCE_MISMATCH
    world.do(PromoteMirror("orders", False))
    assert refused(world, DropMirror(table_id, ROME, SOURCE)).reason is ErrorReason.PROMOTING
    world.do(FinishMirror(table_id))
    assert refused(world, DropMirror(table_id, ROME, SOURCE)).reason is ErrorReason.NOT_MIRROR
    assert world.state.table_named("orders") is not None


def test_a_mirror_is_dropped_after_its_source(world: World) -> None:
    table_id = shown(world).table_id
    world.do(DropMirror(table_id, ROME, SOURCE))
    assert world.state.table_named("orders") is None and world.state.tables[table_id].dropping
    assert retry(world, DropMirror(table_id, ROME, SOURCE)) == "orders is already being dropped"


def test_an_unsafe_promotion_is_not_cancelled(world: World) -> None:
    table = shown(world)
    world.do(PromoteMirror("orders", True))
    assert refused(world, CancelMirror(table.table_id)).code is UNMET


@pytest.mark.parametrize("unsafe", [False, True])
def test_operators_cannot_request_a_copy_during_promotion(world: World, unsafe: bool) -> None:
    """It would delete rows that the promotion is to keep. A gateway may need one to end a planned promotion."""
    table = shown(world)
    world.do(PromoteMirror("orders", unsafe))
    before = now(world).mirror
    rejection = refused(world, CopyMirror(table.table_id, "", 0, 1, by_operator=True))
    assert rejection_in(rejection).reason is ErrorReason.PROMOTING
    assert now(world).mirror == before


@pytest.mark.parametrize("unsafe", [False, True])
def test_a_mirror_whose_shards_split_is_not_promoted(world: World, unsafe: bool) -> None:
    """Shards that are made meanwhile would not know of the promotion."""
    table = shown(world)
    world.do(CopyMirror(table.table_id, "", 4, 0))
    rejection = refused(world, PromoteMirror("orders", unsafe))
    assert rejection_in(rejection).reason is ErrorReason.OPERATION_RUNNING


def test_a_hidden_mirror_is_not_promoted(world: World) -> None:
    mirror(world)
    text = "name: orders does not have all rows of its source yet, so it cannot be promoted"
    assert refused(world, PromoteMirror("orders", True)).message == text


# --- in place ---------------------------------------------------------------------------------------------------------


def test_default_becomes_a_mirror_in_place(world: World) -> None:
    before, shards = world.state.default_table, world.state.shards
    assert before is not None
    world.do(DEFAULT)
    assert world.state.default_table == replace(before, mirror=MirrorRecord(ROME, "default"))
    assert world.state.shards == shards
    config = wire.cluster_state(world.state, wire.MapScope.DEFAULT).partitioning
    assert config.options.read_only and config.options.mirror.table_id == "default"
    assert retry(world, DEFAULT) == "default is already a mirror of this table"
    rejection = refused(world, replace(DEFAULT, cluster_id="paris"))
    text = "name: table 'default' already exists, a mirror of table default of cluster rome"
    assert (rejection.code, rejection.message) == (EXISTS, text)


def test_default_cannot_mirror_a_different_shard_count(world: World) -> None:
    text = "num_shards: default has 2 shards here and 3 at the source, so it cannot be a mirror"
    assert refused(world, replace(DEFAULT, num_shards=3)).message == text
    world.do(SetShardCount("default", 4))
    assert refused(world, DEFAULT).reason is ErrorReason.OPERATION_RUNNING


def test_default_is_created_if_missing() -> None:
    world = World()
    world.join("n1")
    assert refused(World(), DEFAULT).reason is ErrorReason.TOO_FEW_NODES
    table = mirror(world, DEFAULT)
    assert (table.name, table.stands_for, table.mirror) == ("default", "", MirrorRecord(ROME, "default"))
    assert retry(world, ShowMirror("default")) == "default is already named default"


def test_a_namespace_becomes_a_mirror_in_place(world: World) -> None:
    world.do(CreateNamespace("app", ""))
    before = world.state.table_named("ns/app")
    assert before is not None
    world.do(APP)
    assert world.state.table_named("ns/app") == replace(before, mirror=MirrorRecord(ROME, "t10008"))


# --- who may use it ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("exists", [False, True])
def test_a_mirrored_namespace_is_closed_to_clients_without_a_token(world: World, exists: bool) -> None:
    create(world, "billing")
    grant(world, "billing", ALL_TABLES, Right.WRITE)
    if exists:
        world.do(CreateNamespace("app", ""))
    table = shown(world, APP)
    permissions = [world.state.credentials[name].permission_on(table.table_id) for name in (ANONYMOUS, "billing")]
    assert permissions == [Right.NONE, Right.WRITE] and table.options.closed
    assert world.state.credentials[ANONYMOUS].permission_on("default") == Right.ADMIN, "all else stays open"


def test_explicit_namespace_grant_is_preserved(world: World) -> None:
    create(world, "billing")
    world.do(CreateNamespace("app", ""))
    table = world.state.table_named("ns/app")
    assert table is not None
    grant(world, ANONYMOUS, table.table_id, Right.READ)
    world.do(APP)
    assert world.state.credentials[ANONYMOUS].permission_on(table.table_id) == Right.READ


def test_without_credentials_a_mirrored_namespace_is_public(world: World) -> None:
    assert not shown(world, APP).options.closed and not world.state.credentials


def test_limits_on_a_name_apply_to_its_mirror(world: World) -> None:
    create(world, "billing")
    grant(world, "billing", ALL_TABLES, Right.WRITE)
    old = make(world, "orders", 1)
    grant(world, "billing", old.table_id, Right.READ)
    grant(world, ANONYMOUS, old.table_id, Right.NONE)
    world.do(DropTable(old.table_id))
    seal(world, old, 0)
    table = shown(world)
    permissions = [world.state.credentials[name].permission_on(table.table_id) for name in (ANONYMOUS, "billing")]
    assert permissions == [Right.NONE, Right.READ] and table.options.closed
    assert world.state.credentials["billing"].permission_on(CLUSTER) == Right.NONE


# --- beside other tables ----------------------------------------------------------------------------------------------


def test_name_is_reserved_for_its_hidden_mirror(world: World) -> None:
    table = mirror(world)
    rejection = refused(world, CreateTable("orders", 1, 3, ""))
    text = f"name: 'orders' is being copied from another cluster, into the table {table.name}"
    assert (rejection.code, rejection.message) == (UNMET, text)
    mirror(world, APP)
    assert refused(world, CreateNamespace("app", "")).reason is ErrorReason.NAME_TAKEN
    rejection = refused(world, replace(ORDERS, source_id="t10020"))
    assert (rejection.code, rejection.message) == (EXISTS, "name: another table is being filled for the name 'orders'")


def test_an_ordinary_table_is_left_alone(world: World) -> None:
    make(world, "orders")
    rejection = refused(world, ORDERS)
    assert (rejection.code, rejection.message) == (EXISTS, "name: table 'orders' already exists")


def test_a_restore_drops_the_hidden_mirror_of_its_name(world: World) -> None:
    table = mirror(world)
    begun = world.submit(BeginCopy(True, "/b/monday", beside=True))
    assert isinstance(begun, Applied)
    tables = (RestoredTable("orders", 1, 3, "orders", "", None),)
    world.do(RestoreTables(begun.reply.operation, "b1", "monday", tables, 5))
    restored = world.state.table_named("orders")
    assert restored is not None and restored.mirror is None
    assert world.state.tables[table.table_id].dropping
    assert refused(world, ORDERS).code is EXISTS


def test_a_restore_from_armada_drops_the_hidden_mirror_of_its_name(world: World) -> None:
    table = mirror(world)
    world.do(ReplaceTable(stage(world, "orders").table_id))
    restored = world.state.table_named("orders")
    assert restored is not None and restored.mirror is None
    assert world.state.tables[table.table_id].dropping
    seal(world, table, 0, 1)
    assert table.table_id not in world.state.tables


def test_mirror_is_refused_while_its_name_has_a_staged_table(world: World) -> None:
    new = stage(world, "orders")
    assert refused(world, ORDERS).code is EXISTS and staged(world.state, "orders") == new


def test_a_restore_into_default_waits_until_it_is_promoted(world: World) -> None:
    world.do(DEFAULT)
    begun = world.submit(BeginCopy(True, "/b/monday", beside=True))
    assert isinstance(begun, Applied)
    assert refused(world, HoldDefault(begun.reply.operation)).reason is ErrorReason.IS_MIRROR


def test_default_cannot_become_a_mirror_during_a_restore(world: World) -> None:
    begun = world.submit(BeginCopy(True, "/b/monday", beside=True))
    assert isinstance(begun, Applied)
    world.do(HoldDefault(begun.reply.operation))
    assert refused(world, DEFAULT).reason is ErrorReason.TABLE_RESTORING


def test_mirror_can_be_dropped_and_recreated(world: World) -> None:
    table = shown(world)
    world.do(DropTable(table.table_id))
    for command in (ShowMirror, CancelMirror, FinishMirror):
        assert refused(world, command(table.table_id)).reason is ErrorReason.TABLE_DROPPING
    for late in (ORDERS, PromoteMirror("orders", False)):
        assert refused(world, late).passing
    assert refused(world, CopyMirror(table.table_id, "", 0, 0)).reason is ErrorReason.TABLE_DROPPING
    seal(world, table, 0, 1, revision=900)
    assert mirror(world).table_id != table.table_id


def test_replaced_mirror_accepts_no_commands(world: World) -> None:
    table = shown(world)
    world.do(ReplaceTable(stage(world, "orders").table_id))
    orders = (ORDERS, ShowMirror(table.table_id), CopyMirror(table.table_id, "", 0, 0), PromoteMirror("orders", True))
    for command in (*orders, FinishMirror(table.table_id)):
        assert refused(world, command).reason is ErrorReason.TABLE_REPLACING


def test_mirror_is_not_treated_as_a_staged_table(world: World) -> None:
    table = mirror(world)
    text = f"table_id: {table.name} is a mirror, which gets its name once all rows are copied"
    assert refused(world, ReplaceTable(table.table_id)).message == text


def test_operator_options_on_a_mirror_survive_promotion(world: World) -> None:
    table = shown(world)
    world.do(SetTableOptions(table.table_id, None, 5_000))
    assert now(world).options == TableOptions(value_bytes_max=5_000), "it is the mirror that takes no writes"
    options = wire.table_options(now(world))
    assert options is not None and (options.read_only, options.mirror.read_only) == (True, False)
    ruled = world.submit(SetTableOptions(table.table_id, True, None))
    assert isinstance(ruled, Applied)
    assert ruled.reply.message == ("orders will be read-only once it is promoted; its source takes writes until then")
    options = wire.table_options(now(world))
    assert options is not None and (options.read_only, options.mirror.read_only) == (True, True)
    world.do(PromoteMirror("orders", False))
    world.do(FinishMirror(table.table_id))
    options = wire.table_options(world.state.tables[table.table_id])
    assert options is not None and options.read_only and not options.HasField("mirror")
    assert world.sentences[-1] == "orders follows its source no more, and is read-only"


def test_mirror_shards_move_like_any_others(world: World) -> None:
    mirror(world)
    world.do(DEFAULT)
    world.join("n5")
    world.converge(200)
    held = [member.node_id for shard in world.state.shards.values() for member in shard.members]
    assert {held.count(node_id) for node_id in ("n1", "n2", "n3", "n4", "n5")} == {2, 3}, "12 replicas on 5 nodes"
    assert now(world).mirror == MirrorRecord(ROME, SOURCE)


# --- bad input --------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("command", "code", "words"),
    [
        (replace(ORDERS, cluster_id=""), BAD, "cluster_id must not be empty"),
        (replace(ORDERS, cluster_id="c1"), UNMET, "a cluster cannot mirror itself"),
        (replace(ORDERS, source_id=""), BAD, "source_id must be the id of a table, not ''"),
        (replace(ORDERS, source_id="orders"), BAD, "source_id must be the id of a table"),
        (replace(ORDERS, source_id="t10007\n"), BAD, "source_id must be the id of a table"),
        (replace(ORDERS, source_id="default"), BAD, "source_id must be default for the table default"),
        (replace(DEFAULT, source_id="t10007"), BAD, "source_id must be default for the table default"),
        (replace(APP, source_id="g10008"), BAD, "source_id must be a table without tags"),
        (replace(ORDERS, name=""), BAD, "name must not be empty"),
        (replace(ORDERS, name="a/b"), BAD, "name must be printable text without '/'"),
        (replace(ORDERS, name="ns/restore-1"), BAD, "name must not be restore-1"),
        (replace(ORDERS, num_shards=0), BAD, "num_shards must be between 1 and 4096, not 0"),
        (replace(ORDERS, num_shards=4097), BAD, "num_shards must be between 1 and 4096, not 4097"),
        (replace(ORDERS, replication_factor=0), BAD, "replication_factor must be between 1 and 16, not 0"),
        (ShowMirror("t1"), NOT_FOUND, "table_id: there is no table 't1'"),
        (ShowMirror("default"), UNMET, "table_id: default is not a mirror"),
        (CopyMirror("t1", "", 0, 0), NOT_FOUND, "table_id: there is no table 't1'"),
        (CopyMirror("default", "", 0, 0), UNMET, "table_id: default is not a mirror"),
        (CopyMirror("default", "", 4097, 0), BAD, "num_shards must be between 0 and 4096, not 4097"),
        (CopyMirror("default", "", 0, -1), BAD, "copy must be between 0 and"),
        (PromoteMirror("", False), BAD, "name must not be empty"),
        (PromoteMirror("orders", False), NOT_FOUND, "name: there is no table 'orders'"),
        (FinishMirror("t1"), NOT_FOUND, "table_id: there is no table 't1'"),
    ],
)
def test_invalid_commands_are_refused(world: World, command: Any, code: RejectCode, words: str) -> None:
    rejection = refused(world, command)
    assert (rejection.code, words in rejection.message) == (code, True), rejection


def test_mirror_refuses_an_incompatible_source(world: World) -> None:
    table = shown(world)
    mirror(world, replace(ORDERS, name="lines", source_id="t10009"))
    for source_id, code, words in (
        ("x", BAD, "source_id must be the id of a table, not 'x'"),
        ("default", BAD, "source_id must be default for the table default"),
        ("g10020", UNMET, "drop the mirror to have it recreated"),
        ("t10009", EXISTS, "is already a mirror of this table"),
    ):
        rejection = refused(world, CopyMirror(table.table_id, source_id, 0, 0))
        assert (rejection.code, words in rejection.message) == (code, True), rejection


# --- earlier releases -------------------------------------------------------------------------------------------------


def test_ordinary_table_keeps_its_stored_format(world: World) -> None:
    table = make(world, "orders")
    assert "mirror" not in to_plain(table)
    promoted = replace(table, mirror=MirrorRecord(ROME, SOURCE, 3, Promotion.UNSAFE))
    assert decode(Table, encode(promoted)) == promoted and encode(replace(promoted, mirror=None)) == encode(table)


# --- what gateways report ---------------------------------------------------------------------------------------------


def test_the_newest_report_without_a_problem_counts(world: World) -> None:
    orders, lines = mirror(world), mirror(world, replace(ORDERS, name="lines", source_id="t10009"))
    mirror(world, APP)
    world.do(DEFAULT)
    well = MirrorStatus(name="orders", table_id=orders.table_id, rows=5)
    older = MirrorStatus(name="orders", table_id=orders.table_id, rows=4)
    cut = MirrorStatus(name="orders", table_id=orders.table_id, problem="no gateway of the source answers")
    stands = MirrorStatus(name="lines", table_id=lines.table_id, problem="its source is another cluster")
    earlier = MirrorStatus(name="lines", table_id=lines.table_id, problem="the disk is full")
    taken = MirrorStatus(name="jobs", problem="table 'jobs' already exists")
    promoted = MirrorStatus(name="people", table_id="t10001")
    gateways = [
        Gateway(mirrors=[stands, cut, promoted]),
        Gateway(mirrors=[well, taken]),
        Gateway(mirrors=[older, earlier]),
    ]
    found = reported_mirrors(world.state, gateways)
    assert list(found.mirrors) == [taken, stands, well]
    assert list(found.silent) == ["default", "ns/app"]
    assert list(reported_mirrors(world.state, gateways, {"default"}).silent) == ["ns/app"]


# --- rejoins ----------------------------------------------------------------------------------------------------------


def test_only_a_planned_promotion_with_all_changes_is_a_takeover(world: World) -> None:
    for order, is_given_up in ((ORDERS, False), (replace(ORDERS, source_id="t10009", name="users"), True)):
        table_id = shown(world, order).table_id
        world.do(PromoteMirror(order.name, False, True))
        if is_given_up:
            world.do(PromoteMirror(order.name, True, True))
        world.submit(CommitMirror(table_id, now(world, order).mirror.began, 7))
        world.do(FinishMirror(table_id))
        assert world.state.tables[table_id].takeover == (None if is_given_up else Takeover(ROME, SOURCE, 7))


def test_confirmation_of_a_rejoin_outlasts_a_guarded_copy(world: World) -> None:
    table_id = shown(world).table_id
    world.do(RejoinMirror(table_id, "berlin", SOURCE, 2, None, 0, True, orders_copy=True))
    world.do(PromoteMirror("orders", False))
    world.do(CopyMirror(table_id, "", 0, 0, guarded=True, notes_unguarded=True))
    mirror = world.state.tables[table_id].mirror
    assert mirror.guarded
    assert mirror.first_copy < mirror.unguarded_copy, "a reopened shard needs no proof"


def test_each_rejoin_begins_with_a_later_copy(world: World) -> None:
    table_id, copies = shown(world).table_id, []
    for _ in range(3):
        world.do(CopyMirror(table_id, "", 0, 0))
        copies.append(now(world).mirror.copy)
        assert refused(world, SetTableOptions(table_id, True, None, ROME, True)).code is UNMET, "a late request"
        world.do(PromoteMirror("orders", True))
        world.do(FinishMirror(table_id))
        assert refused(world, RejoinMirror(table_id, ROME, SOURCE, 2, None, 0, True)).field == "moved_at"
        world.do(SetTableOptions(table_id, True, None, ROME, True))
        rejoin = RejoinMirror(table_id, ROME, SOURCE, 2, None, world.state.map_version, False)
        assert refused(world, replace(rejoin, cluster_id="berlin")).field == "moved_at"
        assert refused(world, replace(rejoin, source_id="g10007")).field == "source_id"
        world.do(rejoin)
        retry(world, rejoin)
        copies.append(now(world).mirror.first_copy)
    assert copies == sorted(set(copies))
