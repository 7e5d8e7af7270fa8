"""What observers see of each kind of call, and of jobs."""

import asyncio
import json
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import flotta
import pytest
from flotta._async.commits import shared_commits
from flotta._sync.transactions import contention
from flotta.observers import record_calls
from flotta.testing import run_jobs
from opentelemetry.sdk.trace import TracerProvider, sampling
from opentelemetry.trace import SpanKind

from tests.harness.client.observing import added, traced
from tests.harness.cluster.whole_cluster import running_in_thread
from tests.harness.queues.registrations import no_registrations

pytestmark = pytest.mark.slow
WORKER = """
import asyncio
from flotta import AsyncClient, Client, observers
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor, ConsoleSpanExporter

provider = TracerProvider()
exporter = ConsoleSpanExporter(formatter=lambda span: span.to_json(indent=None) + "\\n")
provider.add_span_processor(BatchSpanProcessor(exporter))
observers.start_tracing(provider)
client = Client(ADDRESS, timeout_ms=30_000)
async_client = AsyncClient(ADDRESS, timeout_ms=30_000)

@client.queue("threads").handler()
def in_thread(job):
    client.get("a")

@async_client.queue("tasks").handler()
async def in_task(job):
    await async_client.count()

@async_client.queue("stuck").handler(run_ms_max=50)
async def time_out(job):
    await asyncio.Event().wait()
"""


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    with running_in_thread(tmp_path_factory.mktemp("observed"), nodes=1, backup_dir=None) as (loop, whole):
        loop.run(whole.create(1, 1))
        yield f"127.0.0.1:{whole.gateway.port}"


@pytest.fixture
def client(address):
    with flotta.Client(address, timeout_ms=30_000) as client:
        yield client


def lines_of(calls):
    return [" ".join(word for word in str(call).split()[:-1] if not word.startswith("retries")) for call in calls]


def test_each_method_is_one_call(client):
    with record_calls(all_threads=True) as calls:
        counts = client.table(client.create_table("counts", shards=2), int)
        counts.put_many({"a": 1, "b": 2, "c": 3})
        counts.update("a", lambda count: count + 1)
        counts.session().get("a")
        counts.pop("c")
        counts.count()
        counts.rewrite(abs)
        with counts.snapshot() as view:
            view.get("a")
            view.get_many(["a", "b", "c"])
        with client.lock("report"):
            counts.delete_range(everything=True)
        client.drop_table(counts)
    assert lines_of(calls) == [
        "create_table table=counts",
        "put_many table=counts rows=3",
        "update table=counts rows=1",
        "get table=counts rows=1",
        "pop table=counts rows=1",
        "count table=counts rows=2",
        "rewrite table=counts",
        "snapshot.open table=counts",
        "snapshot.get table=counts rows=1",
        "snapshot.get_many table=counts rows=2",
        "snapshot.close table=counts",
        "lock.acquire",
        "delete_range table=counts rows=2",
        "lock.release",
        "drop_table table=counts",
    ]


def test_each_page_is_one_call(client):
    users = client.table(client.create_table("users"), dict)
    age = users.create_index("age", [flotta.IndexField("age", int)])
    users.put_many({str(number): {"age": number} for number in range(3)})
    queue = client.queue("scanned")
    queue.put("job")
    with users.snapshot() as view, record_calls(keys=True) as calls:
        list(users.scan(page_size=2))
        list(age.scan(offset=1, limit=5))
        age.scan().page(5, where=lambda entry: False)
        view.scan().first()
        queue.scan().first()
        age.get(1)
        age.count()
        users.transact(lambda t: t.index(age).scan())
        with pytest.raises(flotta.NoTableError):
            client.table("missing").scan().first()
    assert lines_of(calls) == [
        "scan table=users rows=2",
        "scan table=users rows=1",
        "index.scan table=users index=age rows=2",
        "index.scan table=users index=age rows=3",
        "snapshot.scan table=users rows=1",
        "queue.scan table=queues queue=scanned rows=1",
        "index.get table=users index=age rows=1",
        "index.count table=users index=age rows=3",
        "t.index.scan table=users index=age rows=3",
        "transact table=users",
        "scan table=missing error=NoTableError",
    ]


def test_transaction_has_its_reruns_and_its_reads(client, monkeypatch):
    monkeypatch.setattr(contention, "CONFLICTS_AT_ONCE", 0)  # the backoff before a rerun is not a retry

    def lose_once(t):
        if t.increment("raced") == 1:
            with ThreadPoolExecutor(1) as pool:
                pool.submit(client.put, "raced", "5").result()

    with record_calls() as calls, traced() as spans:
        client.transact(lose_once)
    assert lines_of(calls) == [*["t.increment table=default rows=1"] * 2, "transact table=default reruns=1"]
    assert calls[-1].retries == 0
    transact = spans[-1]
    assert transact.attributes["flotta.reruns"] == 1
    assert [span.name for span in spans if span.parent == transact.context] == ["t.increment default"] * 2


def test_observed_call_is_still_refused_in_a_transaction(client):
    with record_calls(), pytest.raises(flotta.InvalidArgumentError, match=r"Use t\.put"):
        client.transact(lambda t: client.put("bypass", ""))


def test_calls_of_an_observer_are_allowed_in_a_transaction(client):
    def audit(call):
        client.get("audited")
        client.increment("audits")

    def write(t):
        t.get("other")
        t.put("audited", "1")

    with added(audit):
        client.transact(write)
    assert [entry.value for entry in client.get_many(["audited", "audits"])] == [b"1", b"2"]


@pytest.mark.parametrize(("sampler", "is_shared"), [(sampling.ALWAYS_OFF, True), (sampling.ALWAYS_ON, False)])
async def test_only_sampled_calls_commit_alone(address, monkeypatch, sampler, is_shared):
    commit = mock.AsyncMock(wraps=shared_commits.commit)
    async with flotta.AsyncClient(address, timeout_ms=30_000) as client:
        queue = client.queue("sampled")
        await queue.put("creates the table")
        monkeypatch.setattr(shared_commits, "commit", commit)
        with traced(TracerProvider(sampler, shutdown_on_exit=False)):
            await asyncio.gather(*(queue.put("job") for _ in range(20)))
    assert (commit.await_count < 20) == is_shared


async def test_retry_of_a_shared_commit_counts_for_each_member(address, monkeypatch):
    commit = shared_commits.commit
    commits = []

    async def commit_after_backoff(calls, txn, attempts):
        commits.append(txn)
        await calls.cluster.backoff(attempts)
        return await commit(calls, txn, attempts)

    async def request():
        with record_calls() as calls:
            await queue.put("job")
        return [(call.operation, call.rows, call.retries) for call in calls]

    async with flotta.AsyncClient(address, timeout_ms=30_000) as client:
        queue = client.queue("shared")
        await queue.put("creates the table")
        monkeypatch.setattr(shared_commits, "commit", commit_after_backoff)
        assert await asyncio.gather(*(request() for _ in range(20))) == [[("queue.put", 1, 1)]] * 20
    assert len(commits) < 20


def test_job_is_one_run_without_the_consumers_requests(address, client):
    queue = client.queue("mail")
    with no_registrations(), record_calls(all_threads=True) as calls, traced() as spans:

        @queue.handler()
        def send(job):
            with job:
                client.get("none")

        first, second = queue.put_many(["1", "2"])
        run_jobs(limit=1)
        with queue.consume() as consumer, consumer.take()[0]:
            raise ValueError("secret")
    assert lines_of(calls) == [
        "queue.put_many table=queues queue=mail rows=2",
        "get table=default rows=0",
        f"job.run queue=mail job_id={first}",
        f"job.run queue=mail job_id={second} error=ValueError outcome=retried",
    ]
    assert (spans[0].name, spans[0].attributes["messaging.batch.message_count"]) == ("send mail", 2)
    assert spans[-1].kind is SpanKind.CONSUMER
    assert spans[-1].attributes == {
        "messaging.system": "flotta",
        "messaging.operation.name": "process",
        "messaging.operation.type": "process",
        "messaging.destination.name": "mail",
        "messaging.message.id": second,
        "messaging.flotta.attempt": 1,
        "messaging.flotta.outcome": "retried",
        "server.address": "127.0.0.1",
        "server.port": int(address.rpartition(":")[2]),
        "error.type": "ValueError",
    }


def test_worker_gives_each_job_a_trace(address, client, tmp_path):
    (tmp_path / "traced_jobs.py").write_text(WORKER.replace("ADDRESS", repr(address)))
    with traced() as sends:
        for name in ("threads", "tasks"):
            client.queue(name).put_many(["1", "2"])
        client.queue("stuck", attempts_max=1).put("3")
    send_ids = {send.name.split()[1]: f"0x{send.context.span_id:016x}" for send in sends}
    command = [sys.executable, "-m", "flotta", "worker", "traced_jobs", "--burst", "--processes", "1"]
    traces = {}
    for span in map(json.loads, subprocess.check_output(command, cwd=tmp_path).splitlines()):
        traces.setdefault(span["context"]["trace_id"], []).append(span["name"])
        if queue := span["attributes"].get("messaging.destination.name"):
            assert [link["context"]["span_id"] for link in span["links"]] == [send_ids[queue]]
            assert span["attributes"].get("error.type") == ("TimeoutError" if queue == "stuck" else None)
    assert sorted(traces.values()) == [
        *[["count default", "process tasks"]] * 2,
        *[["get default", "process threads"]] * 2,
        ["process stuck"],
    ]
