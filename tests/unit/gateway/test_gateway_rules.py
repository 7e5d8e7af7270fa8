"""Access rules: some methods are open, some need a permission, and all others need the internal token."""

from __future__ import annotations

from flotta_gateway.face_context import rules_of
from flotta_gateway.faces import open_faces
from flotta_proto.flotta import (
    cluster_pb2,
    kv_pb2,
    kv_tables_pb2,
    operator_pb2,
    raft_pb2,
    roster_pb2,
    storage_pb2,
    tables_pb2,
)
from flotta_proto.kvdb import coordinator_pb2, gateway_pb2, kvstore_pb2, replication_pb2
from flotta_proto.kvdb import raft_pb2 as kvdb_raft_pb2
from flotta_runtime.security.method_access import Access, AllowedCaller

from tests.unit.gateway.gateway_support import Cluster

MODULES = (
    *(coordinator_pb2, kvstore_pb2, gateway_pb2, kvdb_raft_pb2, replication_pb2),
    *(cluster_pb2, kv_pb2, kv_tables_pb2, operator_pb2, raft_pb2, roster_pb2, storage_pb2, tables_pb2),
)
OPEN = {
    "/kvdb.coordinator.Coordinator/GetShardMap",
    "/kvdb.coordinator.Coordinator/WatchShardMap",
    "/kvdb.coordinator.Coordinator/ResolveShard",
    "/kvdb.coordinator.Coordinator/GetNode",
    "/kvdb.coordinator.Coordinator/ListNodes",
    "/kvdb.coordinator.Coordinator/GetCoordinatorLeader",
    "/kvdb.coordinator.Coordinator/Heartbeat",
    "/kvdb.kvstore.KVService/Ping",
    "/flotta.cluster.v1.Cluster/ListNotes",
}
BY_PERMISSION = {
    "/kvdb.gateway.KvGateway/Get",
    "/kvdb.gateway.KvGateway/BatchGet",
    "/kvdb.gateway.KvGateway/Put",
    "/kvdb.gateway.KvGateway/Delete",
    "/flotta.kv.v1.Kv/Batch",
    "/flotta.kv.v1.Kv/Scan",
    *(f"/flotta.kv.v2.Kv/{name}" for name in ("Get", "Put", "Delete", "Batch", "Scan", "ScanExtended", "ScanFrom")),
    "/flotta.kv.v2.Kv/GetAll",
    *(f"/flotta.tables.v1.Tables/{name}" for name in ("Create", "CreateWithTags", "Drop", "List", "SetOptions")),
    *(f"/flotta.tables.v1.Tables/{name}" for name in ("CreateGrowing", "SetGrow", "CreateInZone", "SetLeaderZone")),
    *(f"/flotta.tables.v1.Tables/{name}" for name in ("CreateWithOptions", "Alter")),
}


def test_every_method_has_a_rule_and_only_listed_ones_are_open() -> None:
    methods = {
        f"/{service.full_name}/{method.name}"
        for module in MODULES
        for service in module.DESCRIPTOR.services_by_name.values()
        for method in service.methods
    }
    access = Access("t", rules=rules_of(open_faces(Cluster().door())))
    found = {caller: {method for method in methods if access.caller_of(method) is caller} for caller in AllowedCaller}
    assert (found[AllowedCaller.ANYBODY], found[AllowedCaller.HOLDER]) == (OPEN, BY_PERMISSION)
