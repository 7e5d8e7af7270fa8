"""A mirror can tell a restart of its source from a rollback, although the source has merged shards since."""

from __future__ import annotations

from typing import Any

import pytest
from flotta_cluster.hashing import shard_index
from flotta_gateway.core.mirror_failures import MirrorFailure
from flotta_gateway.mirrors.replication import shard_copier
from flotta_gateway.mirrors.replication.source_checks import UNPROVEN
from flotta_proto.kvdb import gateway_pb2 as kv
from flotta_proto.kvdb.gateway_pb2_grpc import KvGatewayStub
from flotta_storage.core.keys import NAMED_TERMS_KEY
from flotta_storage.core.mirror_progress import MirrorProgress
from flotta_storage.replicas.replica_table import Replica

from tests.harness.cluster.earlier_states import name_no_terms, store_no_witnesses
from tests.simulation.mirrors.mirrored_sites import (
    KEYS,
    Sites,
    sites_fixture,  # noqa: F401 - a fixture
)

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("sites", [2], indirect=True)]

ABSORBED = [key for key in KEYS if shard_index(key, 2) == 1]


def begin(sites: Sites) -> None:
    sites.begin()
    sites.put_all(b"monday")
    sites.until_equal()


def overwrite_and_reshard(sites: Sites, *counts: int) -> None:
    """Beyond the revisions that the mirror knows."""
    for _ in range(3):
        sites.put_all(b"wednesday")
    for count in counts:
        sites.reshard(count)
    sites.heal()


def has_named_terms(sites: Sites) -> bool:
    return any(replica.machine.kept_row(NAMED_TERMS_KEY) for replica in sites.rome.world.storages[0].table)


@pytest.mark.parametrize("counts", [(1,), (1, 2)])
def test_mirror_continues_after_a_restart_and_a_merge(sites: Sites, counts: tuple[int, ...]) -> None:
    begin(sites)
    sites.cut()
    sites.restart()
    overwrite_and_reshard(sites, *counts)
    sites.until_equal()


@pytest.mark.parametrize("lost", ["update", "deletion"])
def test_rollback_of_an_absorbed_shard_stops_the_mirror(sites: Sites, lost: str) -> None:
    begin(sites)
    disks = sites.disks()
    if lost == "update":
        sites.put(ABSORBED[0], b"tuesday")
    else:
        sites.rome.call(KvGatewayStub, "Delete", kv.DeleteRequest(key=ABSORBED[0]))
    sites.until_equal()
    rows = sites.rows()
    sites.cut()
    sites.restart(disks)
    overwrite_and_reshard(sites, 1)
    sites.until_problem(UNPROVEN)
    assert sites.rows() == rows


def test_rollback_of_an_absorbed_shard_stops_a_mirror_without_a_known_change(sites: Sites) -> None:
    sites.put_all(b"monday")
    sites.begin()
    disks = sites.disks()
    sites.cut()
    sites.put(ABSORBED[0], b"tuesday")
    sites.heal()  # the new copy begins without a change
    sites.until_equal()
    rows = sites.rows()
    sites.cut()
    sites.restart(disks)
    overwrite_and_reshard(sites, 1)
    sites.until_problem(UNPROVEN)
    sites.until(lambda: sites.rows() == rows)


def delete_after_copying_disks(sites: Sites) -> dict[Any, Any]:
    disks = sites.disks()
    sites.rome.call(KvGatewayStub, "Delete", kv.DeleteRequest(key=ABSORBED[0]))
    sites.until_equal()
    return disks


def mirror_shards(sites: Sites) -> list[Replica]:
    return [replica for replica in sites.paris.world.storages[0].table if replica.shard_id.startswith("shard-")]


def reshard_without_a_step(sites: Sites, count: int, patch: pytest.MonkeyPatch) -> None:
    """The mirror gets the source's shard count, but does not begin its new copy until `patch` is undone."""

    async def fail(*_: object) -> None:
        raise MirrorFailure("not yet")

    patch.setattr(shard_copier, "prove_rows", fail)
    sites.reshard(count)
    sites.until(lambda: [replica.state().shard_count for replica in mirror_shards(sites)] == [count] * count)
    sites.rome.wait(2_000)


def assert_stops_with_deletion(sites: Sites) -> None:
    sites.until_problem(UNPROVEN)
    sites.rome.wait(6_000)
    assert sites.rows().keys() == set(KEYS) - {ABSORBED[0]}


def test_lost_deletion_stops_a_mirror_that_has_just_merged(sites: Sites, monkeypatch: pytest.MonkeyPatch) -> None:
    begin(sites)
    disks = delete_after_copying_disks(sites)
    with monkeypatch.context() as patch:
        reshard_without_a_step(sites, 1, patch)
        sites.cut()
    sites.restart(disks)
    overwrite_and_reshard(sites, 1)
    assert_stops_with_deletion(sites)


@pytest.mark.parametrize("has_witness", [True, False], ids=["witness", "copied by an earlier release"])
def test_lost_deletion_stops_a_mirror_that_knows_no_change(
    sites: Sites, has_witness: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    if not has_witness:
        store_no_witnesses(monkeypatch)
    begin(sites)
    disks = delete_after_copying_disks(sites)
    sites.reshard(1)
    sites.until(lambda: [replica.mirror_progress()[:2] for replica in mirror_shards(sites)] == [(2, True)])
    assert not mirror_shards(sites)[0].mirror_progress().changed
    sites.cut()
    sites.restart(disks)
    for _ in range(3):
        sites.put_all(b"tuesday")
    overwrite_and_reshard(sites, 1)
    assert_stops_with_deletion(sites)


def test_mirror_that_knows_no_change_continues_after_restarts_and_a_merge(sites: Sites) -> None:
    """It follows the first restart, which advances its revision."""
    sites.put_all(b"monday")
    sites.forget_changes()
    sites.begin()
    sites.restart()
    sites.until_equal()
    assert not any(replica.mirror_progress().changed for replica in mirror_shards(sites))
    sites.cut()
    sites.restart()
    overwrite_and_reshard(sites, 1)
    sites.until_equal()


def test_mirror_that_returns_to_a_shard_count_has_no_old_position(
    sites: Sites, monkeypatch: pytest.MonkeyPatch
) -> None:
    begin(sites)
    with monkeypatch.context() as patch:
        reshard_without_a_step(sites, 1, patch)
        reshard_without_a_step(sites, 2, patch)
        assert [replica.mirror_progress() for replica in mirror_shards(sites)] == [MirrorProgress(copy=1)] * 2
    sites.put_all(b"tuesday")
    sites.until_equal()


def test_merge_of_a_source_without_named_terms_proves_nothing(sites: Sites, monkeypatch: pytest.MonkeyPatch) -> None:
    name_no_terms(monkeypatch)
    begin(sites)
    sites.cut()
    sites.restart()
    overwrite_and_reshard(sites, 1)
    sites.until_problem(UNPROVEN)
    assert not has_named_terms(sites)


def test_table_without_a_mirror_keeps_no_terms(sites: Sites) -> None:
    sites.put_all(b"monday")
    sites.reshard(1)
    assert len(sites.rome.world.map_rules.newest.shards) == 1
    assert not has_named_terms(sites)
