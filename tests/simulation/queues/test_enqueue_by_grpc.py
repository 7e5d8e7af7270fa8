"""`flotta.jobs.v1.Jobs`: clients without an SDK enqueue jobs, and retry at any gateway."""

import itertools

import pytest
from flotta._core.queues.queue_spec import QueueSpec
from flotta_cluster.queue_rows import QUEUE_PREFIX, QueueKeys
from flotta_proto.flotta import jobs_pb2 as pb
from flotta_proto.flotta import kv_tables_pb2, tables_pb2
from flotta_proto.flotta.jobs_pb2_grpc import JobsStub
from flotta_proto.flotta.kv_tables_pb2_grpc import KvStub
from flotta_proto.flotta.operator_pb2 import ListJobsRequest, SetShardCountRequest
from flotta_proto.flotta.operator_pb2_grpc import OperatorStub
from flotta_proto.flotta.queues_pb2 import TakeRequest
from flotta_proto.flotta.queues_pb2_grpc import QueuesStub
from flotta_proto.flotta.tables_pb2_grpc import TablesStub
from flotta_proto.flotta.txn_pb2 import CommitRequest
from flotta_proto.flotta.txn_pb2_grpc import TransactionsStub
from flotta_proto.kvdb.gateway_pb2 import Status

from tests.harness.queues.queue_steps import delete, lease, put
from tests.simulation.calm_cluster import small_cluster
from tests.simulation.cluster.slow_splits import ask

NUMBERS = itertools.count()
UNKNOWN_FIELD = b"\x78\x01"  # number 15


@pytest.fixture(scope="module")
def cluster():
    with small_cluster(gateways=2) as calm:
        yield calm


class Producer:
    """Enqueues and consumes jobs in a table of its own."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.table = f"queues-{next(NUMBERS)}"
        cluster.call(TablesStub, "CreateWithTags", tables_pb2.CreateTableRequest(name=self.table, num_shards=1))
        cluster.wait(500)

    def job(self, queue="mail", **fields):
        return pb.Job(**{"table": self.table, "queue": queue, "body": b"hello", **fields})

    def context(self, ahead_ms=0):
        now_ms = self.commit(put(b"clock"), request_id=f"clock-{next(NUMBERS)}").time_ms
        return {"request_id": f"flotta:{now_ms + ahead_ms}:{next(NUMBERS)}"}

    def send(self, request, gateway=0):
        method = "Enqueue" if isinstance(request, pb.EnqueueRequest) else "Commit"
        return self.cluster.call(JobsStub, method, request, address=self.cluster.world.gateways[gateway].address)

    def enqueue(self, **fields):
        return self.send(pb.EnqueueRequest(ctx=self.context(), job=self.job(**fields)))

    def commit(self, *steps, request_id=""):
        request = CommitRequest(table=self.table, ctx={"request_id": request_id}, txn={"success": steps})
        response = self.cluster.call(TransactionsStub, "Commit", request)
        assert response.succeeded, response.status
        return response

    def finish(self, queue="mail"):
        """Take and acknowledge the ready jobs, and return their ids."""
        keys = QueueKeys(queue)
        self.commit(lease("a", keys=keys))
        request = TakeRequest(table=self.table, queue=queue, consumer="a", jobs_max=20)
        job_ids = [taken.id for taken in self.cluster.call(QueuesStub, "Take", request).jobs]
        for job_id in job_ids:
            self.commit(delete(keys.held("a", job_id)), delete(keys.body(job_id)))
        return job_ids

    def rows(self, prefix=QUEUE_PREFIX, table=""):
        request = kv_tables_pb2.ScanRequest(table=table or self.table, scan={"prefix": prefix})
        page = self.cluster.call(KvStub, "Scan", request)
        assert page.status.code == Status.OK, page.status
        return {entry.key: entry for entry in page.entries}

    def split(self):
        ask(self.cluster, OperatorStub, "SetShardCount", SetShardCountRequest(table=self.table, num_shards=2))
        for _ in range(200):
            jobs = ask(self.cluster, OperatorStub, "ListJobs", ListJobsRequest()).jobs
            if all(job.status != "RUNNING" for job in jobs):
                break
            self.cluster.wait(150)
        assert len(self.cluster.world.storages[0].backend._parts.model.map.table(self.table).routes) == 2


@pytest.fixture
def producer(cluster):
    return Producer(cluster)


def order(key, version=0):
    compare = {"key": key, "target": "VERSION", "version": version}
    return {"name": "default", "txn": {"compares": [compare], "success": [put(key)]}}


def test_rows_are_those_of_the_sdk(producer):
    job_id = producer.enqueue(delay_ms=60_000, priority=-7, dedup=b"k", dedup_ms=90_000).job_id
    spec = QueueSpec("mail", bytes, None, None, None)
    (sdk_id,), txn = spec.enqueue_txn(lambda: (int(job_id[2:14], 16), 0), [b"hello"], 60_000, -7, b"k", 90_000)
    assert sdk_id[:18] == job_id[:18]
    expected = {
        step.put.key.replace(sdk_id.encode(), job_id.encode()): step.put.value.replace(sdk_id.encode(), job_id.encode())
        for step in txn.success
    }
    rows = producer.rows()
    assert {key: row.value for key, row in rows.items()} == expected
    dedup_row = rows[spec.keys.dedup(b"k")]
    assert dedup_row.expire_time_ms - dedup_row.update_time_ms == 90_000


def test_equal_requests_without_an_id_are_different_jobs(producer):
    job_ids = [producer.send(pb.EnqueueRequest(job=producer.job())).job_id for _ in range(2)]
    assert producer.finish() == job_ids


def test_jobs_are_taken_by_priority_delay_and_group(producer):
    late = producer.enqueue(delay_ms=3_000).job_id
    first, second = (producer.enqueue(group="ann").job_id for _ in range(2))
    plain = producer.enqueue().job_id
    urgent = producer.enqueue(priority=1).job_id
    assert producer.finish() == [urgent, first, plain]
    assert producer.finish() == [second]
    producer.cluster.wait(3_000)
    assert producer.finish() == [late]


@pytest.mark.parametrize("group", ["", "ann"])
def test_duplicate_stays_one_after_its_key_is_free(producer, group):
    first = producer.enqueue(dedup=b"k", group=group).job_id
    request = pb.EnqueueRequest(ctx=producer.context(), job=producer.job(dedup=b"k", group=group))
    response = producer.send(request)
    assert (response.status.code, response.duplicate, response.job_id) == (Status.OK, True, "")
    assert producer.finish() == [first]
    assert producer.send(request, gateway=1).duplicate
    assert producer.finish() == []


def test_retries_at_another_gateway_add_nothing_after_a_split_and_the_jobs_end(producer):
    queues = ("mail", "images")  # in different shards of two
    options = ({}, {"group": "ann"}, {"dedup": b"k"}, {"group": "bob", "dedup": b"l"})
    jobs = [producer.job(queue, **fields) for queue in queues for fields in options]
    requests = [pb.EnqueueRequest(ctx=producer.context(), job=job) for job in jobs]
    requests += [pb.CommitRequest(ctx=producer.context(), jobs=[producer.job(queue)] * 2) for queue in queues]
    for queue in queues:
        batch = [producer.job(queue, group="eve"), *(producer.job(other) for other in queues)]
        requests.append(pb.CommitRequest(ctx=producer.context(), jobs=batch, tables=[order(queue.encode())]))

    def send_all(gateway):
        responses = [producer.send(request, gateway) for request in requests]
        assert {response.status.code for response in responses} == {Status.OK}, responses
        alone = [response.job_id for response in responses[: len(jobs)]]
        return alone + [job_id for response in responses[len(jobs) :] for job_id in response.job_ids]

    job_ids = send_all(0)
    orders = producer.rows(b"", "default")
    assert len(set(job_ids)) == len(jobs) + 10
    assert send_all(1) == job_ids
    assert sorted(producer.finish("mail") + producer.finish("images")) == sorted(job_ids)
    producer.split()
    assert send_all(1) == job_ids
    assert producer.finish("mail") + producer.finish("images") == []
    assert producer.rows(b"", "default") == orders


@pytest.mark.parametrize("group", ["", "ann"])
def test_reused_request_id_overwrites_no_job(producer, group):
    ctx = producer.context()
    first = producer.send(pb.EnqueueRequest(ctx=ctx, job=producer.job(group=group))).job_id
    reused = producer.send(pb.EnqueueRequest(ctx=ctx, job=producer.job(group=group, body=b"other")))
    assert (reused.status.info.reason, reused.job_id, reused.duplicate) == ("REQUEST_ID_REUSED", "", False)
    assert producer.send(pb.EnqueueRequest(ctx=ctx, job=producer.job(dedup=b"k"))).job_id not in ("", first)
    assert producer.send(pb.CommitRequest(ctx=ctx, jobs=[producer.job()])).job_ids[0] != first
    assert producer.rows()[QueueKeys("mail").body(first)].value == b"hello"


@pytest.mark.parametrize("is_plain_first", [True, False])
def test_reused_request_id_overwrites_no_job_of_another_kind_of_commit(producer, is_plain_first):
    ctx = producer.context()
    plain = pb.CommitRequest(ctx=ctx, jobs=[producer.job(body=b"plain")])
    mixed = pb.CommitRequest(ctx=ctx, jobs=[producer.job(body=b"mixed"), producer.job("images")])
    first, second = (plain, mixed) if is_plain_first else (mixed, plain)
    assert producer.send(first).succeeded
    rows = producer.rows()
    assert producer.send(second, gateway=1).status.info.reason == "REQUEST_ID_REUSED"
    assert producer.rows() == rows


@pytest.mark.parametrize("group", ["", "ann"])
def test_each_job_of_a_commit_keeps_its_body_options_and_order(producer, group):
    delays = [0, 0, 60_000, 60_000, 0, 0]
    jobs = [producer.job(body=b"%d" % n, delay_ms=delay_ms, group=group) for n, delay_ms in enumerate(delays)]
    job_ids = producer.send(pb.CommitRequest(ctx=producer.context(), jobs=jobs)).job_ids
    rows = producer.rows()
    assert [rows[QueueKeys("mail").body(job_id)].value for job_id in job_ids] == [job.body for job in jobs]
    if group:
        assert producer.finish() + producer.finish() + producer.finish() == job_ids[:2]
    else:
        assert producer.finish() == job_ids[:2] + job_ids[4:]


@pytest.mark.parametrize("group", ["", "ann"])
@pytest.mark.parametrize("ahead_ms", [-600_000, 120_000, 10**15])
def test_request_id_from_a_wrong_clock_is_refused_with_the_right_time(producer, group, ahead_ms):
    refused = producer.send(pb.EnqueueRequest(ctx=producer.context(ahead_ms), job=producer.job(group=group)))
    assert (refused.status.code, refused.untimely, producer.rows()) == (Status.INVALID_ARGUMENT, True, {})
    ctx = {"request_id": f"flotta:{refused.time_ms}:again"}
    assert producer.send(pb.EnqueueRequest(ctx=ctx, job=producer.job(group=group))).job_id


def test_failed_compare_adds_no_job_and_a_duplicate_skips_only_its_job(producer):
    failed = producer.send(pb.CommitRequest(jobs=[producer.job()], tables=[order(b"skips", version=7)]))
    assert (failed.status.code, failed.succeeded, failed.job_ids, producer.rows()) == (Status.OK, False, [], {})
    earlier = producer.enqueue(dedup=b"k").job_id
    jobs = [producer.job(dedup=key, group=group) for key, group in ((b"k", "ann"), (b"l", ""), (b"l", ""), (b"", ""))]
    job_ids = producer.send(pb.CommitRequest(ctx=producer.context(), jobs=jobs, tables=[order(b"skips")])).job_ids
    assert producer.finish() == [earlier, job_ids[1], job_ids[3]]
    assert producer.rows(b"skips", "default")


def test_add_counts_once_and_its_bound_stops_the_job(producer):
    tables = [{"name": "default", "txn": {"success": [{"bounded_add": {"key": b"seats", "number": 1, "max": 1}}]}}]
    request = pb.CommitRequest(ctx=producer.context(), jobs=[producer.job(group="ann")], tables=tables)
    job_ids = producer.send(request).job_ids
    assert producer.send(request, gateway=1).job_ids == job_ids
    status = producer.send(pb.CommitRequest(ctx=producer.context(), jobs=[producer.job()], tables=tables)).status
    assert (status.info.reason, status.info.key, status.info.value) == ("OUT_OF_BOUNDS", b"seats", "1")
    assert producer.finish() == job_ids


def test_bad_job_is_refused_with_its_field_and_changes_nothing(producer):
    faults = [
        ({"queue": ""}, "queue"),
        ({"queue": "a{b}"}, "queue"),
        ({"table": "default"}, "table"),  # it has no tags
        ({"table": "x" * 999}, "table"),
        ({"body": bytes((8 << 20) + 1)}, "body"),
        ({"priority": 101}, "priority"),
        ({"priority": -101}, "priority"),
        ({"priority": 1, "group": "ann"}, "priority"),
        ({"group": "é" * 128}, "group"),
        ({"dedup": bytes(513)}, "dedup"),
        ({"dedup_ms": 1}, "dedup_ms"),
        ({"dedup": b"k", "dedup_ms": 1 << 63}, "dedup_ms"),
        ({"delay_ms": 1 << 63}, "delay_ms"),
        ({"attempts_max": 1_000_001}, "attempts_max"),
    ]
    bad_jobs = [(producer.job(**fields), f".{field}") for fields, field in faults]
    bad_jobs.append((pb.Job.FromString(producer.job().SerializeToString() + UNKNOWN_FIELD), ""))
    for job, field in bad_jobs:
        code = Status.PAYLOAD_TOO_LARGE if field == ".body" else Status.INVALID_ARGUMENT
        status = producer.send(pb.EnqueueRequest(job=job)).status
        assert (status.code, status.info.field) == (code, f"job{field}")
        status = producer.send(pb.CommitRequest(jobs=[producer.job(), job], tables=[order(b"bad")])).status
        assert (status.code, status.info.field) == (code, f"jobs[1]{field}")
    assert (producer.rows(), producer.rows(b"bad", "default")) == ({}, {})


def test_bad_request_is_refused_with_its_field_and_changes_nothing(producer):
    job = producer.job()
    requests = [
        (pb.EnqueueRequest(ctx={"request_id": "order-7"}, job=job), "ctx.request_id"),
        (pb.EnqueueRequest(), "job.queue"),
        (pb.EnqueueRequest.FromString(pb.EnqueueRequest(job=job).SerializeToString() + UNKNOWN_FIELD), "request"),
        (pb.CommitRequest(), "jobs"),
        (pb.CommitRequest(jobs=[job] * 1_001), "jobs"),
        (pb.CommitRequest(jobs=[job], tables=[{"queries": [{}]}]), "tables"),
    ]
    for request, field in requests:
        status = producer.send(request).status
        assert (status.code, status.info.field) == (Status.INVALID_ARGUMENT, field)
    status = producer.send(pb.CommitRequest(jobs=[job], tables=[{**order(b""), "name": producer.table}])).status
    assert status.code == Status.INVALID_ARGUMENT and "compares[0].key" in status.message
    large = producer.job(body=bytes(1 << 20))
    status = producer.send(pb.CommitRequest(jobs=[large] * 5)).status
    assert (status.code, status.info.field) == (Status.PAYLOAD_TOO_LARGE, "jobs")
    status = producer.enqueue(group="ann", body=bytes(5 << 20)).status
    assert (status.code, status.info.field) == (Status.PAYLOAD_TOO_LARGE, "job.body")
    assert producer.enqueue(table="other").status.code == Status.NO_TABLE
    assert producer.rows() == {}
    assert len(producer.send(pb.CommitRequest(jobs=[producer.job(group="ann", dedup=b"k")] * 1_000)).job_ids) == 1_000
