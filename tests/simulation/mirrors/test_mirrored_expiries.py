"""Default TTLs and expiry times on a mirror, and after its promotion."""

from flotta_cluster.tables.table_options import encode_options
from flotta_proto.flotta import kv_tables_pb2, tables_pb2
from flotta_proto.flotta.kv_tables_pb2_grpc import KvStub
from flotta_proto.flotta.tables_pb2_grpc import TablesStub
from flotta_proto.flotta.txn_pb2 import CommitRequest
from flotta_proto.flotta.txn_pb2_grpc import TransactionsStub
from flotta_proto.kvdb.gateway_pb2 import Status

from tests.simulation.calm_cluster import small_cluster
from tests.simulation.calm_site import CalmSite

DAY_MS = 86_400_000
LATER_MS = 3_786_912_000_000


def test_mirror_keeps_expiry_times_and_gets_the_default_when_promoted():
    def write(step, address=""):
        request = CommitRequest(table="events", txn={"success": [step]})
        assert cluster.call(TransactionsStub, "Commit", request, address=address, timeout=20).status.code == Status.OK

    def row(key, address=""):
        request = kv_tables_pb2.GetRequest(table="events", get={"key": key})
        response = cluster.call(KvStub, "Get", request, address=address, timeout=20)
        assert response.status.code == Status.OK
        return response.kv

    def ttl_of_new_row_at_site(key):
        write({"put": {"key": key, "default_ttl": True}}, at_site)
        written = row(key, at_site)
        return written.expire_time_ms - written.update_time_ms

    with small_cluster() as cluster:
        options = encode_options({"default_ttl_ms": DAY_MS})
        create = tables_pb2.CreateWithOptionsRequest(table={"name": "events", "num_shards": 1}, options=options)
        cluster.call(TablesStub, "CreateWithOptions", create)
        write({"put": {"key": b"never"}})
        write({"put": {"key": b"default", "default_ttl": True}})
        write({"put_until": {"key": b"copied", "expire_at_ms": LATER_MS}})
        site = CalmSite(cluster, "events")
        at_site = site.world.gateways[0].address
        write({"put_until": {"key": b"forwarded", "expire_at_ms": LATER_MS}}, at_site)
        default_ms = row(b"default").update_time_ms + DAY_MS
        expected = {b"never": 0, b"default": default_ms, b"copied": LATER_MS, b"forwarded": LATER_MS}
        assert ttl_of_new_row_at_site(b"before") == DAY_MS
        assert {key: row(key, at_site).expire_time_ms for key in expected} == expected

        cluster.run(site.promote("events"))
        cluster.world.pass_until(lambda: "" if site.is_promoted("events") else "events", "not promoted")
        cluster.wait(500)
        assert {key: row(key, at_site).expire_time_ms for key in expected} == expected
        assert ttl_of_new_row_at_site(b"after") == DAY_MS
