"""Coordinators start from older disks, while a storage node keeps its own. No node deletes rows that only it has."""

from contextlib import contextmanager

import pytest
from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_cluster.health.kinds import HISTORIES_DIFFER, MAP_OUTDATED
from flotta_coordinator.core.state import NodeStatus
from flotta_proto.flotta.operator_pb2 import (
    AbandonRestoreRequest,
    DrainNodeRequest,
    SetReplicationFactorRequest,
    SetShardCountRequest,
)
from flotta_proto.flotta.operator_pb2_grpc import OperatorStub
from flotta_proto.flotta.tables_pb2 import StagedTableRequest, StageTableRequest
from flotta_proto.flotta.tables_pb2_grpc import StagedTablesStub
from flotta_storage.core.keys import data_key

from tests.simulation.calm_cluster import small_cluster
from tests.simulation.cluster.coordinator_requests import order
from tests.simulation.cluster.rolled_back_site import KEYS, REVIEWS_MS, Site

pytestmark = pytest.mark.slow


@contextmanager
def running_site(nodes=1):
    with small_cluster(nodes=nodes, skips_groups=True) as cluster:
        yield Site(cluster)


@pytest.mark.parametrize("rollbacks", [1, 2])
def test_dropping_a_new_table_keeps_a_forgotten_one(rollbacks):
    with running_site() as site:
        disks = site.copy_disks()
        for _ in range(rollbacks - 1):  # so that both histories begin with a restart from the same disk
            site.roll_back(disks)
        site.create("forgotten")
        site.fill("forgotten")
        site.roll_back(disks)
        site.create("new")
        site.drop("new")
        assert site.stored_keys() == KEYS


def test_merging_a_new_table_keeps_a_forgotten_one():
    with running_site() as site:
        disks = site.copy_disks()
        site.create("forgotten", shards=2)
        site.fill("forgotten")
        site.roll_back(disks)
        site.create("new", shards=2)
        site.reshard("new", 1)
        site.drop("new")
        assert site.stored_keys() == KEYS


def test_leader_of_a_new_table_does_not_remove_the_replica_of_a_forgotten_one():
    with running_site(nodes=2) as site:
        disks = site.copy_disks()
        site.create("forgotten")
        site.fill("forgotten")
        node = site.node_of("forgotten")
        site.roll_back(disks)
        order(site.cluster, OperatorStub, "DrainNode", DrainNodeRequest(node_id=node.name))
        site.create("new")
        assert site.node_of("new") is not node
        assert site.stored_keys() == KEYS


def test_children_of_a_forgotten_split_keep_the_rows_that_their_parent_pruned():
    with running_site() as site:
        site.create("split")
        site.fill("split")
        disks = site.copy_disks()
        site.reshard("split", 2)
        site.cluster.until(lambda: not any(replica.open_split() for replica in site.world.storages[0].table))
        site.roll_back(disks)
        site.create("new")
        site.drop("new")
        assert site.stored_keys() == KEYS


def test_a_new_table_does_not_count_as_the_child_that_a_parent_waits_for():
    with running_site(nodes=3) as site:
        *running, away = site.world.storages
        site.fill(DEFAULT_TABLE)
        disks = site.copy_disks()
        away.on_crash = None
        away.crash(power=False, why="the split is to wait for it")
        order(site.cluster, OperatorStub, "SetShardCount", SetShardCountRequest(table=DEFAULT_TABLE, num_shards=2))
        site.cluster.until(lambda: all(len(node.table) == 2 for node in running))
        site.roll_back(disks, away=[away])
        site.cluster.until(lambda: site.state.nodes[away.name].status is NodeStatus.DEAD)
        site.create("new")
        site.cluster.wait(REVIEWS_MS)
        for node in running:
            parent = node.table.of_shard("shard-0").machine.view()
            assert {key for key in KEYS if parent.get(data_key(key))} == KEYS


def test_both_histories_of_a_moved_shard_stay_if_its_former_node_starts_from_an_older_disk():
    with running_site(nodes=2) as site:
        site.create("moved")
        first = site.node_of("moved")
        (second,) = (node for node in site.world.storages if node is not first)
        (shard_id,) = (replica.shard_id for replica in first.table if replica.shard_id != "shard-0")
        disks = site.copy_disks(first)
        site.move(shard_id, second)
        site.fill("moved", sorted(KEYS)[:6])
        site.roll_back(disks, away=[second])
        for _ in range(3):  # until its incarnation number no longer gives the rollback away
            site.restart({}, away=[second])
        site.fill("moved", sorted(KEYS)[6:])
        second.start()
        assert site.stored_keys() == KEYS
        (((node_id, kind), text),) = site.notices().items()
        assert kind == HISTORIES_DIFFER
        assert shard_id in text
        assert f"`flotta drain {node_id} --remove`" in text

        order(site.cluster, OperatorStub, "SetAllReplicationFactors", SetReplicationFactorRequest(replication_factor=1))
        site.operate("DrainNode", DrainNodeRequest(node_id=node_id, remove=True))
        assert node_id not in site.state.nodes
        assert not site.notices()


def test_restarted_node_reports_coordinators_that_lack_a_map_on_which_it_has_acted():
    with running_site() as site:
        (node,) = site.world.storages
        disks = site.copy_disks()
        site.pass_version(site.state.map_version + 20)
        site.create("forgotten")
        site.fill("forgotten")
        newest_disks = site.copy_disks()
        site.restart(disks)
        assert "newest data directories" in site.notices()[node.name, MAP_OUTDATED]
        site.restart(newest_disks)
        assert not site.notices()


def test_giving_up_a_forgotten_restore_keeps_the_table_that_has_its_id_now():
    with small_cluster() as cluster:
        site = Site(cluster)
        disks = site.copy_disks(*site.world.storages)
        staged_id = order(cluster, StagedTablesStub, "Stage", StageTableRequest(name="restored")).table.table_id
        site.roll_back(disks)
        site.create("new")
        site.fill("new")
        assert site.state.table_named("new").table_id == staged_id
        order(cluster, StagedTablesStub, "Unstage", StagedTableRequest(table_id=staged_id))
        order(cluster, OperatorStub, "AbandonRestore", AbandonRestoreRequest(table_ids=[staged_id]))
        assert site.stored_keys() == KEYS
