"""An index build waits for disk space, takes short steps beside requests, and continues under another leader."""

import pytest
from flotta_proto.flotta import indexes_pb2 as pb
from flotta_proto.flotta.indexes_pb2_grpc import IndexesStub, IndexQueriesStub
from flotta_storage.indexes import builder
from flotta_storage.indexes.build_commands import build_payload

from tests.simulation.calm_cluster import small_cluster
from tests.simulation.cluster.slow_splits import KEYS, ask, put


def test_build_waits_for_a_full_follower_and_resumes_after_a_failover(monkeypatch):
    monkeypatch.setattr(builder, "IDLE_STEP_ROWS", 1)
    monkeypatch.setattr(builder, "SHORT_STEP_ROWS", 1)
    monkeypatch.setattr(builder, "PAUSE_MS", 200)
    with small_cluster(nodes=3) as calm:

        def status_after(wait_ms):
            calm.wait(wait_ms)
            return ask(calm, IndexesStub, "List", pb.ListIndexesRequest(table="default")).indexes[0]

        for key in KEYS:
            put(calm, key, b'{"a": 1}')
        nodes = calm.world.storages
        follower, _, leader = sorted(nodes, key=lambda node: node.backend.duties.leads(node.table.of_shard("shard-0")))
        index = {"name": "a", "fields": [{"path": "a", "type": "INT"}]}
        ask(calm, IndexesStub, "Create", pb.CreateIndexRequest(table="default", index=index))
        calm.wait(1_000)
        follower.backend.disk_account.spare_bytes = lambda: -(5 << 20)
        stalled = status_after(3_000)
        assert f"on {follower.name} needs at least another 5MiB" in stalled.waits_for
        put(calm, KEYS[0], b"not JSON")
        assert 0 < stalled.rows == status_after(1_000).rows < len(KEYS)

        leader.pause()
        del follower.backend.disk_account.spare_bytes
        built = status_after(12_000)
        assert (built.index.ready, built.rows, built.invalid_rows, built.waits_for) == (True, len(KEYS), 1, "")
        page = calm.call(IndexQueriesStub, "Query", pb.QueryRequest(index="a"))
        assert [entry.key for entry in page.entries] == sorted(KEYS[1:])
        leader.resume()


@pytest.mark.parametrize(
    ("has_requests", "late_ms", "last_step_rows"), [(True, 60_000, 2), (False, 60_000, 6), (True, 500, 5)]
)
def test_build_takes_long_steps_only_if_idle_or_outrun(monkeypatch, has_requests, late_ms, last_step_rows):
    steps = []

    def record_step(stamp_ms, index_id, rows_max):
        steps.append(rows_max)
        return build_payload(stamp_ms, index_id, rows_max)

    monkeypatch.setattr(builder, "IDLE_STEP_ROWS", 6)
    monkeypatch.setattr(builder, "STEP_ROWS", 5)
    monkeypatch.setattr(builder, "SHORT_STEP_ROWS", 2)
    monkeypatch.setattr(builder, "PAUSE_MS", 200)
    monkeypatch.setattr(builder, "LATE_MS", late_ms)
    monkeypatch.setattr(builder, "build_payload", record_step)
    with small_cluster(nodes=1) as calm:
        for key in KEYS:
            put(calm, key, b'{"a": 1}')
        index = {"name": "a", "fields": [{"path": "a", "type": "INT"}]}
        ask(calm, IndexesStub, "Create", pb.CreateIndexRequest(table="default", index=index))
        for _ in range(50):
            calm.wait(50)
            if has_requests:
                put(calm, KEYS[0], b'{"a": 2}')
    assert (steps[0], steps[-1]) == (2, last_step_rows)
