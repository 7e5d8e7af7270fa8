"""A mirror follows the splits of its source without a new copy, or falls back to one."""

from __future__ import annotations

import pytest
from flotta_cluster.requests.request_kinds import SOURCE_SPLIT_ENTRIES
from flotta_consensus.levels import LEVEL
from flotta_coordinator.api import mirrors_service
from flotta_gateway.mirrors.replication.source_shard import SourceShard
from flotta_gateway.mirrors.source import requests as source_requests
from flotta_proto.flotta.operator_pb2 import SetShardCountRequest
from flotta_proto.flotta.operator_pb2_grpc import OperatorStub
from flotta_proto.kvdb import gateway_pb2 as kv
from flotta_proto.kvdb.gateway_pb2_grpc import KvGatewayStub
from flotta_storage.mirrors import mirror_requests
from test_mirror_promises import KEYS, outcomes, sites, writes  # noqa: F401 - `sites` is a fixture
from test_sources import order

pytestmark = pytest.mark.slow(1)


def copy_of(sites):  # noqa: F811
    return sites.paris.world.map_rules.newest.default_table.mirror.copy


def test_splits_cost_no_copy_and_keep_the_promises_of_a_mirror(sites, monkeypatch):  # noqa: F811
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


@pytest.mark.parametrize("older", ["source", "nodes", "coordinators"])
def test_an_earlier_release_costs_one_new_copy(sites, older, monkeypatch):  # noqa: F811
    if older == "source":
        check = source_requests.check_request

        def without_new_field(request, *args, **named):
            if request.changes.follows_splits:
                request.changes.follows_splits = False
            return check(request, *args, **named)

        monkeypatch.setattr(source_requests, "check_request", without_new_field)
    elif older == "nodes":
        monkeypatch.setattr(mirror_requests, "SOURCE_SPLIT_ENTRIES", SOURCE_SPLIT_ENTRIES._replace(level=LEVEL + 1))
    else:
        monkeypatch.setattr(mirrors_service, "SPLITS_LEVEL", LEVEL + 1)
    sites.put_all(b"before")
    sites.begin()
    sites.reshard(2)
    sites.put_all(b"after")
    sites.until_equal()
    assert copy_of(sites) == 2
