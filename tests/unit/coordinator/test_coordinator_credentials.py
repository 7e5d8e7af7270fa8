"""Credentials: their permissions, when a table is closed, and which limits hold for a new table with an old name."""

from __future__ import annotations

import pytest
from flotta_cluster.error_info import ErrorReason
from flotta_cluster.features import Feature
from flotta_cluster.permissions import ALL_TABLES, ANONYMOUS, CLUSTER, Right
from flotta_coordinator.core import access_transitions, draft
from flotta_coordinator.core.commands import ClusterCommand
from flotta_coordinator.core.commands.access_commands import (
    BindCertificate,
    CreateCredential,
    DropCredential,
    RotateCredential,
    SetGrant,
)
from flotta_coordinator.core.commands.coordinator_commands import FinishUpgrade
from flotta_coordinator.core.commands.table_commands import DropTable, ReplaceTable, SetTableOptions, UnstageTable
from flotta_coordinator.core.credentials import Token
from flotta_coordinator.core.health import map_readers
from flotta_coordinator.core.results import Applied, RejectCode

from tests.harness.cluster.planner_world import World
from tests.unit.coordinator.credential_steps import DIGEST, OTHER, create, grant
from tests.unit.coordinator.table_steps import make, refused, rejection_in, seal, stage, world_of


@pytest.fixture
def world() -> World:
    return world_of()


def test_grants_apply_and_table_grants_take_precedence(world: World) -> None:
    orders, lines = make(world, "orders"), make(world, "lines")
    create(world, "billing")
    assert [world.state.credentials["billing"].permission_on(credential) for credential in ("default", CLUSTER)] == [
        0,
        0,
    ]
    grant(world, "billing", ALL_TABLES, Right.WRITE)
    done = grant(world, "billing", orders.table_id, Right.READ, rate=50, keys=9)
    assert done.reply.message == "billing may read table orders, up to 50 requests/s, up to 9 keys/s"
    found = world.state.credentials["billing"]
    assert [found.permission_on(scope) for scope in ("default", lines.table_id, orders.table_id, CLUSTER)] == [
        2,
        2,
        1,
        0,
    ]
    logged = world.state.access_log
    assert [entry.number for entry in logged] == [1, 2, 3]
    assert (logged[-1].kind, logged[-1].subject) == ("credential-granted", "billing")
    assert logged[-1].reason.startswith("ann ruled that it may read table orders")
    before = world.state
    grant(world, "billing", orders.table_id, Right.READ, rate=50, keys=9)
    assert world.state == before, "a retry leaves no trace"


def test_table_is_closed_once_anonymous_cannot_write(world: World) -> None:
    orders = make(world, "orders")
    assert ANONYMOUS not in world.state.credentials
    version = world.state.map_version
    grant(world, ANONYMOUS, orders.table_id, Right.READ)
    closed = {table.name for table in world.state.tables.values() if table.options.closed}
    assert closed == {"orders"} and world.state.map_version == version + 1
    grant(world, ANONYMOUS, ALL_TABLES, Right.NONE)
    later = make(world, "later")
    assert all(table.options.closed for table in world.state.tables.values()) and later.options.closed
    grant(world, ANONYMOUS, "default", Right.WRITE)
    assert [world.state.tables[table].options.closed for table in ("default", later.table_id)] == [False, True]
    world.do(SetTableOptions(later.table_id, True, None))
    assert world.state.tables[later.table_id].options.closed, "other options leave that as it is"
    world.do(DropCredential(ANONYMOUS, ""))
    assert not any(table.options.closed for table in world.state.tables.values())


def test_recreated_table_stays_closed_and_restored_table_keeps_grants(world: World) -> None:
    orders = make(world, "orders", 1)
    create(world, "billing")
    grant(world, "billing", orders.table_id, Right.ADMIN)
    grant(world, ANONYMOUS, orders.table_id, Right.NONE)
    restored = stage(world, "orders")
    assert (
        restored.options.closed and world.state.credentials["billing"].permission_on(restored.table_id) == Right.ADMIN
    )
    grant(world, "billing", orders.table_id, Right.WRITE)
    world.do(ReplaceTable(restored.table_id))
    seal(world, orders, 0)
    table = world.state.table_named("orders")
    assert table is not None and (table.table_id, table.options.closed) == (restored.table_id, True)
    assert world.state.credentials["billing"].permission_on(restored.table_id) == Right.WRITE, (
        "as it was when it took over"
    )
    assert world.state.credentials["billing"].permission_on(orders.table_id) == Right.WRITE, (
        "gateways may still go by that"
    )
    world.do(DropTable(restored.table_id))
    seal(world, restored, 0)
    recreated = make(world, "orders", 1)
    assert world.state.credentials["billing"].permission_on(recreated.table_id) == Right.NONE
    assert recreated.options.closed and not make(world, "lines").options.closed
    assert world.state.credentials[ANONYMOUS].former == ()
    grant(world, "billing", CLUSTER, Right.READ)
    assert [credential.scope for credential in world.state.credentials["billing"].grants] == [CLUSTER], (
        "dead grants are let go"
    )


def test_restrictions_carry_over_to_a_recreated_table(world: World) -> None:
    orders = make(world, "orders", 1)
    create(world, "search")
    grant(world, "search", ALL_TABLES, Right.READ)
    grant(world, "search", orders.table_id, Right.NONE)
    world.do(DropTable(orders.table_id))
    seal(world, orders, 0)
    recreated, other = make(world, "orders", 1), make(world, "lines", 1)
    search = world.state.credentials["search"]
    assert (search.permission_on(recreated.table_id), search.permission_on(other.table_id)) == (Right.NONE, Right.READ)


def test_old_tokens_stay_valid_for_the_grace_period(world: World) -> None:
    create(world, "billing")
    world.do(RotateCredential("billing", OTHER, 60_000, ""))
    old, new = world.state.credentials["billing"].tokens
    assert (old.digest, new) == (DIGEST, Token(OTHER)) and old.until_ms > 0
    world.do(RotateCredential("billing", DIGEST, 0, ""))
    assert world.state.credentials["billing"].tokens == (Token(DIGEST),)


@pytest.mark.parametrize(
    ("command", "code", "text"),
    [
        (CreateCredential("billing", OTHER, ""), RejectCode.ALREADY_EXISTS, "name: credential billing already exists"),
        (CreateCredential(ANONYMOUS, "", ""), RejectCode.ALREADY_EXISTS, "stands for all clients without a token"),
        (CreateCredential("a b", "", ""), RejectCode.INVALID_ARGUMENT, "name may contain up to 128 letters"),
        (CreateCredential("new", "secret", ""), RejectCode.INVALID_ARGUMENT, "digest must be a SHA-256"),
        (DropCredential("nobody", ""), RejectCode.NOT_FOUND, "name: there is no credential 'nobody'"),
        (RotateCredential(ANONYMOUS, OTHER, 0, ""), RejectCode.NOT_FOUND, "there is no credential"),
        (RotateCredential("billing", "", 0, ""), RejectCode.INVALID_ARGUMENT, "must not be empty"),
        (RotateCredential("billing", OTHER, 1 << 50, ""), RejectCode.INVALID_ARGUMENT, "keep_ms"),
        (SetGrant("billing", "t9", 1, 0, 0, 0, ""), RejectCode.NOT_FOUND, "table: there is no table 't9'"),
        (
            SetGrant("billing", "*", 4, 0, 0, 0, ""),
            RejectCode.INVALID_ARGUMENT,
            "right must be between 0 and 3",
        ),
        (SetGrant("billing", "*", 1, 1 << 60, 0, 0, ""), RejectCode.INVALID_ARGUMENT, "rate must be"),
    ],
    ids=str,
)
def test_invalid_commands_change_nothing(world: World, command: ClusterCommand, code: RejectCode, text: str) -> None:
    create(world, "billing")
    rejection = refused(world, command)
    assert rejection.code is code and text in rejection.message, rejection


def test_table_reopened_before_its_drop_is_recreated_open(world: World) -> None:
    for right, closed in ((Right.NONE, True), (Right.ADMIN, False)):
        orders = make(world, "orders", 1)
        grant(world, ANONYMOUS, orders.table_id, right)
        world.do(DropTable(orders.table_id))
        seal(world, orders, 0)
        restored = stage(world, "orders")
        assert restored.options.closed is closed
        meanwhile = make(world, "orders", 1)
        assert meanwhile.options.closed is closed
        world.do(DropTable(meanwhile.table_id))
        seal(world, meanwhile, 0)
        world.do(UnstageTable(restored.table_id))
        seal(world, restored, 0)
        again = make(world, "orders", 1)
        assert again.options.closed is closed, "a restore that was given up changes nothing"
        world.do(DropTable(again.table_id))
        seal(world, again, 0)
        assert len(world.state.credentials[ANONYMOUS].grants) <= 4, "those of dropped tables are let go"


def test_twice_closed_table_stays_closed_when_others_are_opened(world: World) -> None:
    orders = make(world, "orders", 1)
    grant(world, ANONYMOUS, orders.table_id, Right.READ)
    grant(world, ANONYMOUS, ALL_TABLES, Right.NONE)
    world.do(DropTable(orders.table_id))
    seal(world, orders, 0)
    recreated = make(world, "orders", 1)
    assert world.state.credentials[ANONYMOUS].permission_on(recreated.table_id) == Right.NONE, (
        "no more than with any new one"
    )
    grant(world, ANONYMOUS, ALL_TABLES, Right.WRITE)
    assert world.state.tables[recreated.table_id].options.closed and not world.state.tables["default"].options.closed


@pytest.mark.parametrize(
    ("grants", "is_public"),
    [
        ([], True),
        ([("default", Right.NONE)], True),
        ([(ALL_TABLES, Right.READ)], True),
        ([(ALL_TABLES, Right.NONE)], False),
        ([(ALL_TABLES, Right.NONE), ("default", Right.WRITE)], False),
        ([(ALL_TABLES, Right.NONE), (CLUSTER, Right.READ)], True),
        ([(CLUSTER, Right.NONE)], False),
    ],
)
def test_map_is_public_while_anonymous_may_read_the_cluster(world: World, grants, is_public) -> None:
    world.do(FinishUpgrade(Feature.PRIVATE_MAP.level, derives_grants=True))
    for scope, right in grants:
        grant(world, ANONYMOUS, scope, right)
    assert map_readers.is_public(world.state) == is_public


def test_map_is_public_until_the_upgrade_is_finished(world: World) -> None:
    for scope in (ALL_TABLES, CLUSTER):
        grant(world, ANONYMOUS, scope, Right.NONE)
    assert map_readers.is_public(world.state)
    world.do(FinishUpgrade(Feature.PRIVATE_MAP.level, derives_grants=True))
    assert not map_readers.is_public(world.state)


def test_replaced_token_reads_the_map_until_it_expires(world: World) -> None:
    world.do(FinishUpgrade(Feature.PRIVATE_MAP.level, derives_grants=True))
    grant(world, ANONYMOUS, CLUSTER, Right.NONE)
    create(world, "viewer")
    grant(world, "viewer", CLUSTER, Right.READ)
    world.do(RotateCredential("viewer", OTHER, 60_000, ""))
    until_ms = world.state.credentials["viewer"].tokens[0].until_ms
    assert map_readers.refusal_of(world.state, DIGEST, until_ms - 1) is None
    assert "expired" in str(map_readers.refusal_of(world.state, DIGEST, until_ms))


def test_sso_user_names_are_valid_credential_names(world: World) -> None:
    for name in ("ann@example.com", "auth0|5f7c", "system:serviceaccount:ns:app", "a" * 128):
        create(world, name)
    for name in ("", "a" * 129, "a/b", "@ann", "ann\n"):
        assert "name may contain up to 128" in refused(world, CreateCredential(name, "", "")).message


def test_dropping_anonymous_is_idempotent(world: World) -> None:
    """The command may be retried if its reply was lost."""
    grant(world, ANONYMOUS, "default", Right.READ)
    for _ in range(2):
        done = world.submit(DropCredential(ANONYMOUS, ""))
        assert isinstance(done, Applied) and done.reply.message == "anonymous is gone"


def test_number_of_credentials_is_bounded(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(access_transitions, "CREDENTIALS_MAX", 1)
    monkeypatch.setattr(access_transitions, "GRANTS_MAX", 1)
    create(world, "billing")
    assert refused(world, CreateCredential("search", "", "")).reason is ErrorReason.LIMIT_REACHED
    grant(world, "billing", CLUSTER, Right.READ)
    assert refused(world, SetGrant("billing", "*", 1, 0, 0, 0, "")).reason is ErrorReason.LIMIT_REACHED
    monkeypatch.setattr(access_transitions, "GRANTS_MAX", 10)
    monkeypatch.setattr(access_transitions, "GRANTS_IN_ALL_MAX", 1)
    assert refused(world, SetGrant("billing", "*", 1, 0, 0, 0, "")).reason is ErrorReason.LIMIT_REACHED
    for number in range(8):
        order = RotateCredential("billing", f"{number}" * 64, 60_000, "")
        last = world.submit(order)
    assert rejection_in(last).reason is ErrorReason.LIMIT_REACHED
    world.do(RotateCredential("billing", OTHER, 0, ""))


def test_the_newest_changes_are_kept(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(draft, "ACCESS_LOG_MAX", 5)
    for number in range(9):
        create(world, f"c{number}")
    assert [entry.subject for entry in world.state.access_log] == ["c4", "c5", "c6", "c7", "c8"]


def test_identity_copied_from_a_printed_certificate_is_refused(world: World) -> None:
    create(world, "shop")
    copied = {
        "URI:spiffe://example.org/shop": "without the label URI:",
        "DNS:shop.example.org": "without the label DNS:",
        "CN=shop,O=Acme": "omit the subject's O",
        "CN=shop, OU = Sales": "omit the subject's OU",
        "CN=shop/emailAddress=ann@example.org": "omit the subject's emailAddress",
    }
    for identity, advice in copied.items():
        result = world.submit(BindCertificate("shop", identity, "ann"))
        assert not isinstance(result, Applied) and result.message.endswith(advice), result
    valid = ("CN=Acme, Inc.", "CN=client/shop/app", "ldap://example.org/CN=shop,O=Acme")
    for identity in valid:
        world.do(BindCertificate("shop", identity, "ann"))
    assert world.state.credentials["shop"].certificates == valid
