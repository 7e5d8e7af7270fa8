"""Mirrors follow the indexes of their sources, through splits and promotions."""

from dataclasses import replace

import grpc.aio
import pytest
from flotta import DuplicateError
from flotta._core.messages import raise_unless_ok
from flotta_cluster.indexes.definitions import FIRST_EXTRACTION
from flotta_coordinator import wire
from flotta_coordinator.api import indexes_service
from flotta_coordinator.core.indexes.index_reports import IndexReports
from flotta_gateway.core import totals
from flotta_gateway.faces.flotta.sources import requests as source_requests
from flotta_gateway.mirrors import mirror_commands
from flotta_gateway.mirrors.mirrored_indexes import offer_indexes
from flotta_gateway.scans import scanner
from flotta_proto.flotta import indexes_pb2 as pb
from flotta_proto.flotta import kv_tables_pb2, tables_pb2
from flotta_proto.flotta.cluster_pb2 import IndexReport
from flotta_proto.flotta.indexes_pb2_grpc import IndexesStub, IndexQueriesStub
from flotta_proto.flotta.operator_pb2 import SetShardCountRequest
from flotta_proto.flotta.operator_pb2_grpc import OperatorStub
from flotta_proto.flotta.tables_pb2_grpc import TablesStub

from tests.simulation.mirrors.mutual_mirrors import (
    paris_fixture,  # noqa: F401 - a fixture
    rome_fixture,  # noqa: F401 - a fixture
)

pytestmark = pytest.mark.slow

USERS = "users"


@pytest.fixture
def sites(rome, paris):
    rome.order(TablesStub, "Create", tables_pb2.CreateTableRequest(name=USERS))
    for key in b"abcd":
        put(rome, bytes([key]), -key)
    paris.follows(USERS)
    return rome, paris


def put(place, key, number):
    request = kv_tables_pb2.PutRequest(table=USERS, put={"key": key, "value": b'{"n":%d}' % number})
    raise_unless_ok(place._call("Put", request).status)


def create(place, name, *, unique=False):
    index = {"name": name, "fields": [{"path": "n", "type": "INT"}], "unique": unique}
    place.order(IndexesStub, "Create", pb.CreateIndexRequest(table=USERS, index=index))
    place.until(lambda: name in ready(place), USERS)


def ready(place):
    return [index.spec.name for index in place.table(USERS).indexes if index.ready]


def query(place, name, **scan):
    request = pb.QueryRequest(table=USERS, index=name, scan=scan)
    page = place.cluster.call(IndexQueriesStub, "Query", request, address=place.address)
    raise_unless_ok(page.status)
    return b"".join(entry.key for entry in page.entries), page.next_page_token


def test_mirror_follows_definitions_and_tokens_survive_a_split(sites):
    source, mirror = sites
    create(source, "plain")
    create(source, "unique", unique=True)
    mirror.until(lambda: ready(mirror) == ["plain", "unique"], USERS)
    with pytest.raises(DuplicateError) as caught:
        put(mirror, b"e", -ord("a"))
    assert caught.value.index == "unique"
    with pytest.raises(grpc.aio.AioRpcError, match="change them there"):
        create(mirror, "own")
    pages = [query(place, "plain", limit=2) for place in sites]
    mirror.cut(source)  # so that it learns of the drop and the split together
    source.order(IndexesStub, "Drop", pb.DropIndexRequest(table=USERS, name="unique"))
    source.order(OperatorStub, "SetShardCount", SetShardCountRequest(table=USERS, num_shards=2))
    source.until(source.is_at_rest)
    source.world.world.network.heal()
    mirror.until(lambda: mirror.table(USERS).num_shards == 2 and mirror.is_at_rest(), USERS)
    assert ready(mirror) == ["plain"]
    for place, (keys, token) in zip(sites, pages, strict=True):
        assert (keys, query(place, "plain", page_token=token)) == (b"dc", (b"ba", b""))


def test_promotion_enforces_an_index_that_the_mirror_had_not_seen(sites, monkeypatch):
    source, mirror = sites
    monkeypatch.setattr(mirror_commands, "new_indexes", lambda *_: None)
    create(source, "unique", unique=True)
    mirror.promote(USERS)
    with pytest.raises(DuplicateError):
        put(mirror, b"e", -ord("a"))
    assert query(mirror, "unique") == (b"dcba", b"")


def test_promotion_waits_while_a_shard_rebuilds_a_ready_index(sites, monkeypatch):
    source, mirror = sites
    create(source, "unique", unique=True)
    mirror.until(lambda: ready(mirror), USERS)
    with monkeypatch.context() as patch:
        patch.setattr(IndexReports, "of_index", lambda *_: [IndexReport(phase=IndexReport.FILLING)])
        with pytest.raises(grpc.aio.AioRpcError, match="until index unique is built"):
            mirror.promote(USERS)
    mirror.promote(USERS)


def test_duplicate_names_its_index_if_the_source_runs_0_10(sites, monkeypatch):
    reply_of = source_requests.reply_of
    monkeypatch.setattr(source_requests, "reply_of", lambda failure: reply_of(replace(failure, duplicate_index="")))
    source, mirror = sites
    create(source, "unique", unique=True)
    with pytest.raises(DuplicateError) as caught:
        put(mirror, b"e", -ord("a"))
    assert caught.value.index == "unique"


def test_mirror_keeps_each_extraction_and_option(sites, monkeypatch):
    source, mirror = sites
    with monkeypatch.context() as patch:
        patch.setattr(indexes_service, "SECOND_EXTRACTION", FIRST_EXTRACTION)
        create(source, "first")
    create(source, "second")
    index = {"name": "strict", "fields": [{"path": "n", "type": "DECIMAL"}], "strict": True}
    source.order(IndexesStub, "Create", pb.CreateIndexRequest(table=USERS, index=index))
    mirror.until(lambda: ready(mirror) == ["first", "second", "strict"], USERS)
    assert mirror.table(USERS).index_specs == source.table(USERS).index_specs
    assert [spec.extraction for spec in mirror.table(USERS).index_specs] == [0, 2, 2]
    offered = offer_indexes(wire.table_options(source.table(USERS)))
    assert [index.extraction for index in offered.exact] == [0, 2, 2]


def test_mirror_follows_an_index_that_is_declared_again(sites):
    source, mirror = sites
    create(source, "n")
    mirror.until(lambda: ready(mirror), USERS)
    ids = [place.table(USERS).indexes[0].id for place in sites]

    def declare(**choice):
        index = {"name": "n", "fields": [{"path": "n", "type": "INT"}], **choice}
        source.order(IndexesStub, "Create", pb.CreateIndexRequest(table=USERS, index=index, index_id=ids[0]))
        mirror.until(lambda: mirror.table(USERS).index_specs == source.table(USERS).index_specs, USERS)
        return mirror.table(USERS).indexes[0]

    skipping = declare(skips_invalid=True)
    assert (skipping.id, skipping.ready, skipping.spec.skips_invalid) == (ids[1], True, True)
    assert declare(strict=True).spec.strict
    mirror.until(lambda: ready(mirror), USERS)
    assert query(source, "n") == query(mirror, "n") == (b"dcba", b"")


def test_mirror_of_several_shards_has_sums(sites, monkeypatch):
    """It has no strict snapshots, so a sum that meets a change continues in other views."""
    source, mirror = sites
    create(source, "plain")
    source.order(OperatorStub, "SetShardCount", SetShardCountRequest(table=USERS, num_shards=2))
    mirror.until(lambda: mirror.table(USERS).num_shards == 2 and mirror.is_at_rest() and ready(mirror), USERS)
    monkeypatch.setattr(totals, "PAGE_BYTES_DEFAULT", 1)
    monkeypatch.setattr(totals, "SHARE_BYTES_MIN", 1)
    changes = [False]
    monkeypatch.setattr(scanner, "is_same_state", lambda *_: not changes or changes.pop())
    request = pb.SumRequest(query={"table": USERS, "index": "plain"}, field="n")
    response = mirror.cluster.call(IndexQueriesStub, "Sum", request, address=mirror.address)
    raise_unless_ok(response.status)
    assert ([group.sum for group in response.groups], changes) == ([str(-sum(b"abcd"))], [])
