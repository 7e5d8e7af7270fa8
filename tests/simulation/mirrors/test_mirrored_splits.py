"""A mirror follows the splits of its source without a new copy, or falls back to one."""

from __future__ import annotations

import random

import pytest
from flotta_gateway.mirrors.replication.shard_copier import ShardCopier
from flotta_gateway.mirrors.replication.source_shard import SourceShard
from flotta_proto.flotta.operator_pb2 import SetShardCountRequest
from flotta_proto.flotta.operator_pb2_grpc import OperatorStub
from flotta_proto.kvdb import gateway_pb2 as kv
from flotta_proto.kvdb.gateway_pb2_grpc import KvGatewayStub
from flotta_storage.history.files import FileLimits
from flotta_storage.mirrors import mirror_requests
from flotta_storage.split import split_leader

from tests.simulation.cluster.coordinator_requests import order
from tests.simulation.mirrors.mirrored_sites import (
    KEYS,
    copy_of,
    outcomes,
    sites_fixture,  # noqa: F401 - a fixture
    values,
    writes,
)
from tests.simulation.worlds.shards.history_disk import SimDirectory

pytestmark = pytest.mark.slow


def test_splits_need_no_copy_and_keep_mirror_guarantees(sites, monkeypatch):
    requests = writes("")[:3]  # of one key
    first = outcomes(sites, requests)
    sites.put_all(b"before")
    sites.begin()
    pages, page = [], SourceShard.page
    monkeypatch.setattr(SourceShard, "page", lambda *args: pages.append(args) or page(*args))

    is_whole = []  # by the reports of each millisecond
    sites.rome.world.world.scheduler.every(1_000, lambda: is_whole.append(any(one.whole for one in sites.statuses())))
    order(sites.rome, OperatorStub, "SetShardCount", SetShardCountRequest(table="default", num_shards=2))
    while sites.paris.world.map_rules.newest.default_table.num_shards == 1:
        for key in KEYS[:4]:
            version = sites.put(key, b"through the mirror", sites.address)
            found = sites.rome.call(KvGatewayStub, "Get", kv.GetRequest(key=key), address=sites.address)
            assert found.kv.version == version
    sites.until_equal()
    assert all(is_whole)

    sites.cut()
    for count in (4, 8):
        sites.put_all(b"before %d" % count)
        sites.reshard(count)
    sites.rome.call(KvGatewayStub, "Delete", kv.DeleteRequest(key=KEYS[0]))
    sites.rome.world.world.network.heal()
    sites.until_equal()
    assert (copy_of(sites), pages) == (1, [])
    assert sites.rows().keys() == set(KEYS[1:])

    newest = max(header.version for _, header in sites.rows().values())
    sites.promote()
    assert outcomes(sites, requests, sites.address) == first
    assert min(sites.put(key, address=sites.address) for key in KEYS) > newest


@pytest.mark.parametrize("stage", ["preparing", "node down", "pruning"])
def test_a_mirror_is_promoted_if_its_source_is_lost_during_a_split(sites, stage, monkeypatch):
    """From the switch on, it also follows its source again."""
    sites.put_all(b"before")
    nodes = 3 if stage == "node down" else 1
    sites.begin(nodes=nodes, replicas=nodes)
    paris, last = sites.paris.world, sites.paris.world.storages[-1]
    if stage == "preparing":
        last.backend.copies.step_rows, last.backend.copies.step_pause_s = 1, 60
    elif stage == "node down":
        last.on_crash = None
        last.crash(power=False, why="it stays away")
    else:
        monkeypatch.setattr(split_leader, "PRUNE_ROWS_MAX", 1)
        monkeypatch.setattr(split_leader, "PRUNE_PAUSE_MS", 60_000)
    sites.reshard(2)
    sites.put_all(b"after")
    if stage == "preparing":
        sites.until(lambda: any(one.is_preparing for one in paris.map_rules.newest.operations.values()))
    else:
        sites.until(lambda: values(sites) == {b"after"})
    sites.cut()
    sites.promote(unsafe=True)
    parent = paris.storages[0].table.of_shard("shard-0")
    if stage == "preparing":
        assert parent.state().shard_count == 1
    else:
        assert parent.open_split().released == (stage == "pruning")
    assert values(sites) == {b"before" if stage == "preparing" else b"after"}
    assert min(sites.put(key, address=sites.address) for key in KEYS) > mirror_requests.PROMOTION_GAP
    if stage == "node down":
        last.start()  # it makes its replica of the child only now, from a parent that has continued
        sites.until(lambda: parent.open_split() is None)
        sites.rome.wait(1_000)
        assert len({node.table.of_shard("shard-1").mirror_progress() for node in paris.storages}) == 1


def test_history_files_avoid_recopying_after_source_split_and_restart(sites, monkeypatch):
    for node in sites.rome.world.storages:
        node.history_files = SimDirectory(random.Random(1)), FileLimits(1 << 30, 3_600_000, segment_bytes_max=300)
    sites.restart()
    sites.begin()
    sites.cut()
    sites.put_all(b"before")
    sites.reshard(2)
    sites.put_all(b"after")
    sites.restart()
    sites.forget_changes()
    current, land = [], ShardCopier._land

    async def record(self, turn):
        await land(self, turn)
        if not self._behind_ms:
            current.append(self.lag_changes)

    monkeypatch.setattr(ShardCopier, "_land", record)
    sites.rome.world.world.network.heal()
    sites.until_equal()
    assert (copy_of(sites), values(sites)) == (1, {b"after"})
    assert set(current) == {0}, "the end of a file is not the end of the lag"
