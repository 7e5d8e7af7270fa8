"""Statistics, metrics and notes of queues whose rows no consumer moves."""

import asyncio
import itertools

import pytest
from flotta_cluster.features import FLOOR
from flotta_cluster.queue_rows import QueueKeys, new_job_id
from flotta_cluster.queues.limits import limit_txn, parse_change
from flotta_consensus.levels import LEVEL
from flotta_gateway.faces.flotta import queue_stats as gateway_stats
from flotta_proto.flotta import cluster_pb2, kv_tables_pb2, tables_pb2
from flotta_proto.flotta.cluster_pb2_grpc import ClusterStub
from flotta_proto.flotta.kv_tables_pb2_grpc import KvStub
from flotta_proto.flotta.operator_pb2 import ListJobsRequest, SetShardCountRequest
from flotta_proto.flotta.operator_pb2_grpc import OperatorStub
from flotta_proto.flotta.queue_stats_pb2 import ListQueuesRequest
from flotta_proto.flotta.queue_stats_pb2_grpc import QueueStatisticsStub
from flotta_proto.flotta.queues_pb2 import Marker
from flotta_proto.flotta.tables_pb2_grpc import TablesStub
from flotta_proto.flotta.txn_pb2 import CommitRequest
from flotta_proto.flotta.txn_pb2_grpc import TransactionsStub
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_storage.queues import job_counts, led_queues, marker_blocks, monitor, queue_progress, stats_requests
from flotta_storage.replicas.replica_table import Replica

from tests.simulation.calm_cluster import small_cluster
from tests.simulation.cluster.slow_splits import ask
from tests.simulation.mirrors.mutual_mirrors import (
    paris_fixture,  # noqa: F401 - a fixture
    rome_fixture,  # noqa: F401 - a fixture
)

pytestmark = pytest.mark.slow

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
    with monkeypatch.context() as patch:
        patch.setattr(stats_requests, "STEP_ROWS", 2)
        patch.setattr(stats_requests._PageCount, "_is_late", lambda _: True)
        (late,) = list_queues(calm)
    assert (late.ready, late.partial) == (6, True)  # two steps; the first uses the 4 jobs that the listing has counted
    for count_max, expected in ((3, (3, True)), (9, (9, False))):
        (mail,) = list_queues(calm, count_max=count_max)
        assert (mail.ready, mail.partial) == expected and mail.oldest_ready_ms >= 1_000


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


def test_probe_reports_the_lowest_level_of_the_shard(calm, monkeypatch):
    def level():
        request = ListQueuesRequest(queue="mail", time_only=True)
        return calm.call(QueueStatisticsStub, "List", request).level

    assert level() == LEVEL
    monkeypatch.setattr(Replica, "level", lambda *_: FLOOR)
    assert level() == FLOOR


def test_troubled_queues_get_series_and_notes_until_they_vanish(calm, monkeypatch):
    for name, value in {"NAMED_QUEUES_MAX": 3, "STALLED_MS": 500, "BEHIND_MS": 500}.items():
        monkeypatch.setattr(led_queues, name, value)
    slow, node = QueueKeys("slow"), calm.world.storages[0]
    monkeypatch.setattr(queue_progress, "STABLE_CONSUMER_MS", 500)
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


def test_paused_queue_is_noted_but_neither_stalled_nor_behind(calm, monkeypatch):
    for name, value in {"NAMED_QUEUES_MAX": 1, "STALLED_MS": 500, "BEHIND_MS": 500}.items():
        monkeypatch.setattr(led_queues, name, value)
    for keys in (MAIL, QueueKeys("sms")):
        txn = limit_txn(keys, parse_change(paused=True, rate="30/m", running=4))
        assert calm.call(TransactionsStub, "Commit", CommitRequest(table="queues", txn=txn)).status.code == Status.OK
        put(calm, keys.ready(job()))
    calm.wait(2_000)
    put(calm, QueueKeys("new").ready(job()))
    queues = monitor_of(calm.world.storages[0])
    assert [kind for kind, text in queues._advice.items() if text] == ["queue-paused"]
    assert gauge(queues, "paused") == {"mail": 1, "(others)": 0}
    assert gauge(queues, "oldest_ready_seconds")["(others)"] < 2 <= gauge(queues, "oldest_ready_seconds")["mail"]
    assert (gauge(queues, "rate_limit"), gauge(queues, "running_limit")) == ({"mail": 0.5}, {"mail": 4})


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


def test_mirror_has_statistics_but_no_series_until_it_is_promoted(rome, paris):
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


def gauge(queues, name):
    (family,) = [family for family in queues.collect() if family.name == f"flotta_storage_queue_{name}"]
    return {sample.labels["queue"]: sample.value for sample in family.samples}


def delete(calm, *keys):
    for key in keys:
        request = kv_tables_pb2.DeleteRequest(table="queues", delete={"key": key})
        assert calm.call(KvStub, "Delete", request).status.code == Status.OK


def begin_count(calm, timeout_s=30, **fields):
    async def count():
        return await QueueStatisticsStub(calm.channel()).List(ListQueuesRequest(**fields), timeout=timeout_s)

    return calm.begin(count())


def finish_count(calm, task):
    while not task.done():
        calm.wait(100)
    page = task.result()
    assert page.status.code == Status.OK, page.status
    return page


@pytest.fixture
def busy_node(monkeypatch):
    """Each pass of the event loop takes 200 ms, and counts two jobs."""

    def schedule(self):
        if self._running and not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_later(0.2, self._run_pass, self._now_ms())

    monkeypatch.setattr(job_counts, "STEP_ROWS", 2)
    monkeypatch.setattr(stats_requests, "STEP_ROWS", 2)
    monkeypatch.setattr(marker_blocks, "STEP_BLOCKS", 1)
    monkeypatch.setattr(stats_requests, "STEPS_PER_PASS_MAX", 1)
    monkeypatch.setattr(stats_requests.QueueStatsRequests, "_schedule", schedule)


def test_count_uses_the_callers_timeout_and_counts_ready_jobs_first(calm, busy_node):
    put(calm, *(MAIL.ready(job()) for _ in range(30)))
    put(calm, *(MAIL.waiting(job()) for _ in range(40)), delay_ms=600_000)
    (whole,) = finish_count(calm, begin_count(calm, queue="mail")).queues
    assert (whole.ready, whole.delayed, whole.partial) == (30, 40, False)
    (late,) = finish_count(calm, begin_count(calm, timeout_s=5, queue="mail")).queues
    assert (late.ready, late.partial) == (30, True)
    assert 0 < late.delayed < 40


def test_count_shows_one_moment_while_jobs_move_and_the_shard_splits(calm, busy_node):
    job_ids = [job() for _ in range(100)]
    put(calm, *map(MAIL.ready, job_ids))
    count = begin_count(calm, queue="mail")
    calm.wait(500)
    delete(calm, *map(MAIL.ready, job_ids[-5:]))
    put(calm, *map(MAIL.dead, job_ids[-5:]), MAIL.ready(job()))
    ask(calm, OperatorStub, "SetShardCount", SetShardCountRequest(table="queues", num_shards=4))
    calm.wait(7_000)
    assert len(calm.world.storages[0].backend._parts.model.map.table("queues").routes) == 4
    assert not count.done()
    (mail,) = finish_count(calm, count).queues
    assert (mail.ready, mail.dead, mail.partial) == (100, 0, False)


def test_count_starts_again_after_a_failover(busy_node):
    with small_cluster(nodes=3) as calm:
        create_table(calm)
        put(calm, *(MAIL.ready(job()) for _ in range(30)))
        (leader,) = [node for node in calm.world.storages if jobs_in(monitor_of(node))]
        count = begin_count(calm, queue="mail")
        calm.wait(1_000)
        leader.pause()
        (mail,) = finish_count(calm, count).queues
        assert (mail.ready, mail.partial) == (30, False)


def test_too_many_long_counts_end_early_and_a_short_one_passes(calm, busy_node, monkeypatch):
    monkeypatch.setattr(stats_requests, "LONG_COUNTS_MAX", 1)
    put(calm, QueueKeys("sms").ready(job()), *(MAIL.ready(job()) for _ in range(40)))
    counts = [begin_count(calm, queue="mail") for _ in range(2)]
    calm.wait(100)
    assert list_queues(calm, queue="sms")[0].ready == 1
    assert not any(count.done() for count in counts)
    results = [finish_count(calm, count).queues[0] for count in counts]
    assert sorted((mail.partial, mail.ready == 40) for mail in results) == [(False, True), (True, False)]
    assert not finish_count(calm, begin_count(calm, queue="mail")).queues[0].partial


@pytest.mark.parametrize("time_share", [0, 0.25])
def test_listing_counts_each_long_queue_to_the_end_once(calm, monkeypatch, time_share):
    full_counts = []

    class RecordedCount(job_counts.QueueCount):
        def __init__(self, replica, name, now_ms, rows_max):
            super().__init__(replica, name, now_ms, rows_max)
            if rows_max == job_counts.NO_LIMIT:
                full_counts.append(name)

    monkeypatch.setattr(stats_requests, "QueueCount", RecordedCount)
    monkeypatch.setattr(stats_requests, "PAGE_STEPS", 3)
    monkeypatch.setattr(gateway_stats, "LISTING_COUNT_MAX", 2)
    monkeypatch.setattr(gateway_stats, "PAGE_TIME_SHARE", time_share)
    sizes = dict.fromkeys("abcdefgh", 1) | {"a1": 5, "x": 7, "y": 9, "z": 11}
    put(calm, *(QueueKeys(name).ready(job()) for name, size in sizes.items() for _ in range(size)))
    listed = [(queue.name, queue.ready, queue.partial) for queue in list_queues(calm)]
    assert sorted(listed) == [(name, size, False) for name, size in sorted(sizes.items())]
    assert full_counts == ["a1", "x", "y", "z"]


def test_metrics_of_a_long_queue_come_from_its_full_count(calm, monkeypatch):
    monkeypatch.setattr(monitor, "COUNT_MAX", 4)
    ready = [MAIL.ready(job()) for _ in range(9)]
    put(calm, *ready)
    queues = monitor_of(calm.world.storages[0])
    assert (jobs_in(queues), gauge(queues, "count_partial")) == ({("mail", "ready"): 4}, {"mail": 1})
    list(queues.count_long_queues())
    put(calm, MAIL.dead(job()))
    list(queues.count_all())
    assert jobs_in(queues) == {("mail", "ready"): 9, ("mail", "dead"): 1}
    assert gauge(queues, "count_partial") == {"mail": 0}
    delete(calm, *ready[:6])
    list(queues.count_all())
    assert jobs_in(queues)["mail", "ready"] == 3
    assert list(queues.count_long_queues()) == []
    put(calm, *ready[:2])
    list(queues.count_all())
    assert (jobs_in(queues)["mail", "ready"], gauge(queues, "count_partial")) == (4, {"mail": 1})


def test_crash_loop_is_stalled_but_short_lived_and_slow_workers_are_not(calm, monkeypatch):
    monkeypatch.setattr(led_queues, "STALLED_MS", 2_500)
    monkeypatch.setattr(queue_progress, "STABLE_CONSUMER_MS", 2_000)
    brief = QueueKeys("brief")
    slow = QueueKeys("slow")
    job_ids = [job() for _ in range(6)]
    for keys in (MAIL, brief, slow):
        put(calm, *map(keys.body, job_ids), *map(keys.ready, job_ids))
    node = calm.world.storages[0]
    queues = monitor_of(node)
    for life, job_id in enumerate(job_ids[:4]):
        put(calm, MAIL.lease(f"worker-{life}"), brief.lease(f"worker-{life}"), slow.lease("worker"), ttl_ms=1_500)
        delete(calm, brief.body(job_id), brief.ready(job_id))
        calm.wait(1_000)
        list(queues.count_all())
    assert gauge(queues, "consumers") == {"mail": 1, "brief": 1, "slow": 1}
    assert gauge(queues, "progressing") == {"mail": 0, "brief": 1, "slow": 1}
    assert ": mail (table queues);" in queues._advice["queue-stalled"]


def test_backlog_note_says_what_holds_the_jobs_back(calm, monkeypatch):
    monkeypatch.setattr(led_queues, "BACKLOG_MS", 2_000)
    hung = QueueKeys("hung")
    txn = limit_txn(hung, parse_change(rate="30/m", running=1))
    assert calm.call(TransactionsStub, "Commit", CommitRequest(table="queues", txn=txn)).status.code == Status.OK
    put(calm, MAIL.ready(job()), hung.ready(job()), hung.lease("worker"), hung.held("worker", job()))
    node = calm.world.storages[0]
    assert monitor_of(node)._advice["queue-backlog"] == ""
    calm.wait(3_000)
    put(calm, QueueKeys("fresh").ready(job()))
    assert (
        ": hung (table queues, 1 ready job waiting for up to 3 s, a worker has held a job for 3 s, "
        "at its limit of 1 running job, limited to 30 jobs in 60 s), "
        "mail (table queues, 1 ready job waiting for up to 3 s, no worker);"
    ) in monitor_of(node)._advice["queue-backlog"]


def test_failed_jobs_are_noted_but_delayed_ones_are_not(calm):
    failed = Marker(attempts=1, attempts_max=5, delay_ms=60_000, error="hunter2").SerializeToString()
    for _ in range(led_queues.RETRYING_MIN):
        assert monitor_of(calm.world.storages[0])._advice["queue-retrying"] == ""
        put(calm, QueueKeys("later").waiting(job()), delay_ms=60_000)
        request = kv_tables_pb2.PutRequest(table="queues", put={"key": MAIL.waiting(job()), "value": failed})
        assert calm.call(KvStub, "Put", request).status.code == Status.OK
    text = monitor_of(calm.world.storages[0])._advice["queue-retrying"]
    assert ": mail (table queues);" in text
    assert "hunter2" not in text
