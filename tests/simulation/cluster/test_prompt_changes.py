"""A change of a table finishes through events alone: no timer of a node or a coordinator has to fire."""

import pytest
from flotta_coordinator.api import tables_service
from flotta_proto.flotta import indexes_pb2, tables_pb2
from flotta_proto.flotta.indexes_pb2_grpc import IndexesStub
from flotta_proto.flotta.tables_pb2_grpc import TablesStub
from flotta_storage.upkeep import leader_duties

from tests.simulation.calm_cluster import small_cluster
from tests.simulation.cluster.coordinator_requests import create, order

HOUR_S = 3_600


@pytest.fixture
def calm(monkeypatch):
    monkeypatch.setattr(leader_duties, "until_beat_s", lambda _: HOUR_S)
    monkeypatch.setattr(tables_service, "LOOK_AGAIN_MS", HOUR_S * 1000)
    with small_cluster(nodes=3) as cluster:
        yield cluster


def test_drop_needs_no_round_of_duties(calm):
    table_id = create(calm, "orders")
    assert order(calm, TablesStub, "Drop", tables_pb2.DropTableRequest(name="orders")).table_id == table_id


def test_dropping_a_unique_index_needs_no_poll(calm):
    def list_indexes():
        return order(calm, IndexesStub, "List", indexes_pb2.ListIndexesRequest(table="default")).indexes

    index = {"name": "a", "unique": True, "fields": [{"path": "a", "type": "INT"}]}
    order(calm, IndexesStub, "Create", indexes_pb2.CreateIndexRequest(table="default", index=index))
    calm.until(lambda: list_indexes()[0].index.ready)
    order(calm, IndexesStub, "Drop", indexes_pb2.DropIndexRequest(table="default", name="a"))
    assert not list_indexes()
    assert not any(replica.indexes().indexes for replica in led_replicas(calm))


def led_replicas(calm):
    return [replica for node in calm.world.storages for replica in node.table if node.backend.duties.leads(replica)]
