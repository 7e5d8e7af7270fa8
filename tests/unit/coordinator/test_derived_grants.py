"""Permissions that nobody granted: the initial ones of `anonymous`, and limits that follow a grant for all tables."""

from __future__ import annotations

from dataclasses import replace

import pytest
from flotta_cluster.features import Feature
from flotta_cluster.permissions import ALL_TABLES, ANONYMOUS, CLUSTER, Right
from flotta_coordinator.core.commands.access_commands import CreateCredential
from flotta_coordinator.core.commands.coordinator_commands import FinishUpgrade
from flotta_coordinator.core.commands.table_commands import CreateTable

from tests.unit.coordinator.mirror_table_steps import ORDERS, shown
from tests.unit.coordinator.table_steps import world_of
from tests.unit.coordinator.tables.test_coordinator_kept_tables import grant, keep_rows, permission
from tests.unit.coordinator.tables.test_coordinator_restores import found, restore, table


@pytest.fixture
def world():
    world = world_of()
    world.do(FinishUpgrade(Feature.DERIVED_GRANTS.level))
    return world


def granted(world, *scopes):
    return [world.state.credentials[ANONYMOUS].granted_on(scope) for scope in scopes]


def test_change_on_one_table_grants_nothing_else_to_anonymous(world):
    world.do(CreateTable("public", 1, 1, ""))
    public = found(world, "public").table_id
    grant(world, ANONYMOUS, public, Right.READ)
    assert granted(world, public, "default", ALL_TABLES, CLUSTER) == [Right.READ, 0, 0, 0]
    grant(world, ANONYMOUS, ALL_TABLES, Right.ADMIN)
    assert granted(world, public, "default", CLUSTER) == [Right.READ, Right.ADMIN, 0]


@pytest.mark.parametrize("way", ["mirror", "restore"])
def test_limit_of_a_source_grants_nothing_to_anonymous(world, way):
    if way == "mirror":
        orders = shown(world, replace(ORDERS, anonymous=int(Right.READ)))
    else:
        restore(world, table("orders", anonymous=Right.READ))
        orders = found(world, "orders")
    assert permission(world, ANONYMOUS, orders) == Right.READ
    assert granted(world, orders.table_id, "default") == [0, 0]
    grant(world, ANONYMOUS, ALL_TABLES, Right.ADMIN)
    assert granted(world, orders.table_id) == [Right.READ]
    grant(world, ANONYMOUS, ALL_TABLES, Right.NONE)
    assert permission(world, ANONYMOUS, orders) == Right.NONE and found(world, "orders").options.closed


@pytest.mark.parametrize("on_all", [Right.READ, Right.WRITE])
def test_revoking_all_tables_closes_a_kept_table_that_was_never_granted(world, on_all):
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


def test_saved_revocation_applies_to_a_credential_that_is_created_later(world):
    restore(world, table("salaries", intern=Right.NONE, billing=Right.WRITE))
    for name in ("intern", "billing"):
        world.do(CreateCredential(name, "", "ann"))
        assert permission(world, name, found(world, "salaries")) == Right.NONE
        grant(world, name, ALL_TABLES, Right.READ)
    salaries = found(world, "salaries")
    assert [permission(world, name, salaries) for name in ("intern", "billing")] == [Right.NONE, Right.READ]
    assert not salaries.revoked_from
