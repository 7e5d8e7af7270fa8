"""Statistics, metrics and notes of queues whose rows no consumer moves."""

import itertools

import pytest
from calm_cluster import small_cluster
from flotta_cluster.queue_rows import QueueKeys, new_job_id
from flotta_proto.flotta import cluster_pb2, kv_tables_pb2, tables_pb2
from flotta_proto.flotta.cluster_pb2_grpc import ClusterStub
from flotta_proto.flotta.kv_tables_pb2_grpc import KvStub
from flotta_proto.flotta.operator_pb2 import ListJobsRequest, SetShardCountRequest
from flotta_proto.flotta.operator_pb2_grpc import OperatorStub
from flotta_proto.flotta.queue_stats_pb2 import ListQueuesRequest
from flotta_proto.flotta.queue_stats_pb2_grpc import QueueStatisticsStub
from flotta_proto.flotta.queues_pb2 import Marker
from flotta_proto.flotta.tables_pb2_grpc import TablesStub
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_storage.queues import job_counts, monitor, stats_requests
from test_prepared_splits import ask
from test_there_and_back import paris, rome  # noqa: F401 - fixtures

MAIL = QueueKeys("mail")
NUMBERS = itertools.count()


@pytest.fixture
def calm(monkeypatch):
    monkeypatch.setattr(job_counts, "STEP_ROWS", 2)
    with small_cluster() as cluster:
        create_table(cluster, shards=2)
        yield cluster


def create_table(calm, shards=1):
    ask(calm, TablesStub, "CreateWithTags", tables_pb2.CreateTableRequest(name="queues", num_shards=shards))


def job(priority=0):
    return new_job_id(priority, next(NUMBERS), 0, "0" * 14)


def put(calm, *keys, delay_ms=0, ttl_ms=0):
    fields = {"value": Marker(attempts_max=1, delay_ms=delay_ms).SerializeToString(), "options": {"ttl_ms": ttl_ms}}
    for key in keys:
        request = kv_tables_pb2.PutRequest(table="queues", put={"key": key, **fields})
        assert calm.call(KvStub, "Put", request).status.code == Status.OK


def list_queues(calm, **fields):
    page = calm.call(QueueStatisticsStub, "List", ListQueuesRequest(**fields))
    assert page.status.code == Status.OK, page.status
    return [*page.queues, *(list_queues(calm, page_token=page.next_page_token) if page.next_page_token else ())]


def monitor_of(node):
    queues = monitor.QueueMonitor(node.backend._parts, node.backend.host.is_leader, node.backend.notices)
    list(queues.count_all())
    return queues


def jobs_in(queues):
    samples = next(queues.collect()).samples
    return {(sample.labels["queue"], sample.labels["state"]): sample.value for sample in samples if sample.value}


def test_due_and_abandoned_jobs_count_as_ready(calm):
    put(calm, MAIL.lease("dying"), ttl_ms=1_000)
    put(calm, MAIL.lease("alive"), MAIL.held("alive", job()), MAIL.held("dying", job()), MAIL.dead(job()))
    put(calm, MAIL.waiting(job()), MAIL.waiting(job(), calm.world.world.wall_ms + 1_000), delay_ms=1_000)
    put(calm, MAIL.waiting(job()), delay_ms=60_000)
    (mail,) = list_queues(calm, queue="mail")
    assert (mail.ready, mail.delayed, mail.running, mail.dead, mail.consumers) == (0, 3, 2, 1, 2)
    assert (mail.oldest_ready_ms, mail.partial) == (0, False)
    calm.wait(2_000)
    (mail,) = list_queues(calm)
    assert (mail.ready, mail.delayed, mail.running, mail.dead, mail.consumers) == (3, 1, 1, 1, 1)
    assert 2_000 <= mail.oldest_ready_ms < 3_000


def test_partial_count_finds_the_oldest_job_of_a_low_priority(calm, monkeypatch):
    put(calm, MAIL.ready(job(-5)))
    calm.wait(1_000)
    put(calm, MAIL.ready(job(-9)), *(MAIL.ready(job()) for _ in range(7)))
    for count_max, expected in ((3, (3, True)), (9, (9, False))):
        (mail,) = list_queues(calm, count_max=count_max)
        assert (mail.ready, mail.partial) == expected and mail.oldest_ready_ms >= 1_000
    monkeypatch.setattr(stats_requests, "STEP_ROWS", 2)
    monkeypatch.setattr("flotta_storage.requests.shard_access.ShardAccess.wait_until_ms", lambda *_: 0)
    (late,) = list_queues(calm)
    assert (late.ready, late.partial) == (4, True)


def test_pages_have_each_queue_once_during_a_split_and_a_merge(calm, monkeypatch):
    monkeypatch.setattr(stats_requests, "PAGE_STEPS", 3)
    names = ["a", "a1", "a~", "b", "c", "d", "mail", "é"]
    put(calm, *(QueueKeys(name).ready(job()) for name in names))
    put(calm, b"!q{", b"!q{}r/1", b"!q{\xff}r/1", b"!q{\x1b}r/1", b"{ann}r/1", QueueKeys("finished").dedup(b"k"))
    for shards in (4, 1):
        ask(calm, OperatorStub, "SetShardCount", SetShardCountRequest(table="queues", num_shards=shards))
        for _ in range(200):
            assert sorted((queue.name, queue.ready) for queue in list_queues(calm)) == [(name, 1) for name in names]
            if ask(calm, OperatorStub, "ListJobs", ListJobsRequest()).jobs[0].status != "RUNNING":
                break
            calm.wait(150)
        assert len(calm.world.storages[0].backend._parts.model.map.table("queues").routes) == shards


def test_node_of_an_earlier_release_asks_for_an_upgrade(calm, monkeypatch):
    monkeypatch.setattr("flotta_storage.requests.request_handler.KINDS", {})
    status = calm.call(QueueStatisticsStub, "List", ListQueuesRequest()).status
    assert status.code == Status.PRECONDITION_FAILED and "upgrade the storage nodes" in status.message


def test_troubled_queues_get_series_and_notes_until_they_vanish(calm, monkeypatch):
    for name, value in {"NAMED_QUEUES_MAX": 3, "STALLED_MS": 500, "BEHIND_MS": 500}.items():
        monkeypatch.setattr(monitor, name, value)
    slow, node = QueueKeys("slow"), calm.world.storages[0]
    put(calm, MAIL.ready(job()), slow.ready(job()), slow.lease("busy"), QueueKeys("sms").dead(job()))
    calm.wait(600)
    put(calm, *(QueueKeys(name).ready(job()) for name in "ab"))
    queues = monitor_of(node)
    assert jobs_in(queues) == {("mail", "ready"): 1, ("slow", "ready"): 1, ("sms", "dead"): 1, ("(others)", "ready"): 2}
    calm.wait(3_500)
    notes = {
        note.kind: note.text for note in ask(calm, ClusterStub, "ListNotes", cluster_pb2.ListNotesRequest()).advice
    }
    for kind, name in {"queue-stalled": "mail", "queue-behind": "slow", "queue-dead-jobs": "sms"}.items():
        assert f": {name} (table queues);" in notes[kind]
    steps = queues.count_all()
    next(steps)
    ask(calm, TablesStub, "Drop", tables_pb2.DropTableRequest(name="queues"))
    calm.wait(3_000)
    assert jobs_in(queues) == {}
    list(steps)
    assert node.backend.notices.advice() == []
    assert list(queues.count_all()) == []  # a table without tags takes no step


def test_series_move_with_the_leadership():
    with small_cluster(nodes=3) as calm:
        create_table(calm)
        put(calm, MAIL.dead(job()))
        assert list_queues(calm)[0].dead == 1
        monitors = {node: monitor_of(node) for node in calm.world.storages}
        (leader,) = [node for node, queues in monitors.items() if jobs_in(queues)]
        leader.pause()
        calm.wait(4_000)
        leader.resume()
        calm.wait(300)
        assert jobs_in(monitors.pop(leader)) == {}
        assert sorted((jobs_in(monitor_of(node)) for node in monitors), key=len) == [{}, {("mail", "dead"): 1}]
        assert list_queues(calm)[0].dead == 1


def test_mirror_has_statistics_but_no_series_until_it_is_promoted(rome, paris):  # noqa: F811
    create_table(rome.cluster)
    put(rome.cluster, MAIL.dead(job()))
    paris.follows("queues")
    node = paris.world.storages[0]
    assert paris.cluster.call(QueueStatisticsStub, "List", ListQueuesRequest(), address=paris.address).queues[0].dead
    assert jobs_in(monitor_of(node)) == {} and node.backend.notices.advice() == []
    paris.promote("queues")
    paris.cluster.wait(1_000)
    assert jobs_in(monitor_of(node)) == {("mail", "dead"): 1}
    assert jobs_in(monitor_of(rome.world.storages[0])) == {}
