"""A second site keeps the guarantees of one cluster: request ids, versions, and rows that only the mirror has."""

from __future__ import annotations

import pytest
from flotta_gateway.faces.flotta.sources import requests as source_requests
from flotta_gateway.mirrors.replication.source_checks import UNPROVEN
from flotta_proto.flotta import access_pb2
from flotta_proto.flotta.operator_pb2 import SetShardCountRequest
from flotta_proto.flotta.operator_pb2_grpc import OperatorStub
from flotta_proto.flotta.storage_pb2 import EXPORT_IDS, IMPORT_IDS, Operation
from flotta_proto.kvdb import gateway_pb2 as kv
from flotta_proto.kvdb.gateway_pb2_grpc import KvGatewayStub
from flotta_storage.mirrors import request_ids

from tests.simulation.cluster.coordinator_requests import order
from tests.simulation.mirrors.mirrored_sites import (
    KEYS,
    Sites,
    outcomes,
    sites_fixture,  # noqa: F401 - a fixture
    writes,
)
from tests.simulation.mirrors.source_client import Site
from tests.simulation.security.credential_users import Users

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("is_timed", [False, True])
def test_a_retry_after_a_planned_move_gets_the_first_outcome(
    sites: Sites, is_timed: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(request_ids, "PAGE_RECORDS", 2)
    requests = writes(f"flotta:{sites.rome.world.world.wall_ms}:" if is_timed else "")
    first = outcomes(sites, requests)
    assert [outcome[0] for outcome in first] == [kv.Status.OK, kv.Status.ALREADY_EXISTS, *[kv.Status.OK] * 3]
    sites.begin()
    sites.promote()
    rows = sites.rows()
    assert outcomes(sites, requests, sites.address) == first
    assert sites.rows() == rows
    assert [outcome[0] for outcome in outcomes(sites, writes("new "), sites.address)] == [one[0] for one in first]


def test_a_source_that_cannot_hand_over_request_ids_stays_writable(
    sites: Sites, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(source_requests, "TAKEN", source_requests.TAKEN - {EXPORT_IDS})
    sites.put(b"k")
    sites.begin()
    sites.rome.wait(6_000)
    sites.rome.run(sites.paris.promote("default"))
    sites.rome.wait(10_000)
    assert not sites.paris.is_promoted("default")
    sites.put(b"k")
    monkeypatch.undo()
    sites.until(lambda: sites.paris.is_promoted("default"))


def test_request_ids_are_admin_only_and_closed_to_remote_writes(sites: Sites) -> None:
    users = Users(sites.rome)
    for name, right in (("writer", access_pb2.WRITE), ("admin", access_pb2.ADMIN)):
        users.create(name)
        users.grant(name, right, scope=access_pb2.ALL_TABLES)
    users.grant("anonymous", access_pb2.NONE, scope=access_pb2.ALL_TABLES)
    assert Site(sites.rome, "writer").ask("default", Operation(kind=EXPORT_IDS)).code == kv.Status.PERMISSION_DENIED
    assert Site(sites.rome, "admin").ask("default", Operation(kind=EXPORT_IDS)).code == kv.Status.OK
    assert Site(sites.rome, "admin").ask("default", Operation(kind=IMPORT_IDS)).code == kv.Status.INVALID_ARGUMENT


def test_the_version_of_a_deleted_key_is_not_assigned_again(sites: Sites) -> None:
    last = [sites.put(b"leader") for _ in range(40)][-1]
    sites.rome.call(KvGatewayStub, "Delete", kv.DeleteRequest(key=b"leader"))
    sites.begin()
    sites.promote()
    assert sites.put(b"leader", address=sites.address) > last


def test_long_link_outage_forces_a_new_copy(sites: Sites) -> None:
    """The source has forgotten its changes by then. One of them deleted a row."""
    sites.put_all(b"before")
    sites.begin()
    sites.cut()
    sites.rome.call(KvGatewayStub, "Delete", kv.DeleteRequest(key=KEYS[0]))
    sites.put(KEYS[1], b"meanwhile")
    sites.heal()
    sites.until_equal()
    assert sites.rows().keys() == set(KEYS[1:])
    assert sites.paris.world.map_rules.newest.table_named("default").mirror.copy == 2


@pytest.mark.parametrize("sites", [3], indirect=True)
def test_mirror_keeps_following_after_source_shards_merge(sites: Sites) -> None:
    sites.put_all(b"before")
    sites.begin()
    order(sites.rome, OperatorStub, "SetShardCount", SetShardCountRequest(table="default", num_shards=1))
    sites.put(b"after")
    sites.until(
        lambda: all(len(site.world.map_rules.newest.shards_of("default")) == 1 for site in (sites.rome, sites.paris))
    )
    sites.until_equal()
    assert sites.rows().keys() == {*KEYS, b"after"}


@pytest.mark.parametrize(("sites", "shards"), [(1, 0), (1, 2), (2, 1), (2, 3)], indirect=["sites"])
def test_a_new_copy_needs_no_operator_although_all_rows_were_overwritten(sites: Sites, shards: int) -> None:
    """`shards` 0: the source restarts instead of changing its number of shards."""
    sites.begin()
    sites.put_all(b"before")
    sites.until_equal()
    sites.cut()
    sites.put_all(b"meanwhile")
    if shards:
        sites.reshard(shards)
    else:
        sites.restart()
    sites.put_all(b"after")
    sites.heal()
    sites.until_equal()


@pytest.mark.parametrize(
    ("has_term_log", "lost", "shards"),
    [
        (False, "new keys", 0),
        (False, "new keys", 2),
        (True, "updates", 0),
        (True, "deletions", 0),
        (True, "deletions", 2),
    ],
)
def test_source_with_older_disks_deletes_no_mirror_rows(
    sites: Sites, has_term_log: bool, lost: str, shards: int
) -> None:
    """It writes until its revisions are beyond the mirror's, restarts once more, and perhaps splits."""
    sites.put_all(b"monday")
    if has_term_log:
        sites.begin()
    disks = sites.disks()
    if not has_term_log:
        sites.begin()
    for key in KEYS[:6]:
        if lost == "deletions":
            sites.rome.call(KvGatewayStub, "Delete", kv.DeleteRequest(key=key))
        else:
            sites.put(key if lost == "updates" else b"new " + key, b"tuesday")
    sites.until_equal()
    rows = sites.rows()
    sites.cut()
    sites.restart(disks)
    for key in KEYS[:6] * 5:
        sites.put(key, b"wednesday")
    sites.restart()
    if shards:
        sites.reshard(shards)
    sites.heal()
    sites.until_problem(UNPROVEN)
    sites.rome.wait(10_000)
    assert sites.rows().items() >= {key: row for key, row in rows.items() if row[0] == b"tuesday"}.items()
    assert (shards and not has_term_log) or sites.rows() == rows

    sites.order_copy()
    taken = dict.fromkeys(KEYS, b"monday") | dict.fromkeys(KEYS[:6], b"wednesday")
    sites.until(lambda: {key: row[0] for key, row in sites.rows().items()} == taken)


def test_operator_can_recopy_a_source_that_rolled_back_and_split(sites: Sites) -> None:
    sites.begin()
    disks = sites.disks()
    for _ in range(4):
        sites.put_all(b"lost")
    sites.until_equal()
    sites.cut()
    sites.restart(disks)
    sites.reshard(2)
    sites.heal()
    sites.rome.wait(6_000)
    assert len(sites.rows()) == len(KEYS)
    sites.order_copy()
    sites.until(lambda: not sites.rows())


def test_mirror_unchanged_since_its_copy_detects_older_disks(sites: Sites) -> None:
    disks = sites.disks()
    sites.put(b"only in paris")
    sites.forget_changes()
    sites.begin()
    rows = sites.rows()
    sites.cut()
    sites.restart(disks)
    sites.put_all(b"wednesday")
    sites.rome.world.world.network.heal()
    sites.until_problem(UNPROVEN)
    assert sites.rows() == rows
