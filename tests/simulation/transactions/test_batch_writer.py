"""The bulk calls on a simulated cluster without faults. The world `sdk` adds those."""

import time

import pytest
from flotta import Consistency, ErrorReason, InvalidArgumentError
from flotta._async.commits import range_deletes
from flotta._async.commits.batch_writer import AsyncBatchWriter
from flotta._async.tables import calls_of_table
from flotta._core.batch_plan import BatchLimits, Layout, Result, Resume
from flotta_proto.flotta.txn_pb2 import AddStep, Step, Txn

from tests.simulation.queues.schedule_sites import site_of

KEYS = [b"k%02d" % number for number in range(20)]


@pytest.fixture
def site():
    with site_of(nodes=1) as site:
        yield site


def add_one(keys):
    return Txn(success=[Step(add=AddStep(key=key, number=1)) for key in keys])


async def write(table, keys, resume):
    writer = AsyncBatchWriter(calls_of_table(table), None, limits=BatchLimits(rows=10))
    return [outcome async for outcome in writer.write(keys, add_one, resume=resume)]


async def values_of(table):
    return [row.value async for row in table.scan("k")]


def test_resumed_write_repeats_no_row_after_a_split(site):
    table = site.client.table("queues")
    resume = Resume(f"flotta:{site.world.world.wall_ms}:journal", Layout())
    site.set_time(site.world.world.wall_ms)
    site.run(write(table, KEYS[:10], resume))
    site.reshard(2)
    outcomes = site.run(write(table, KEYS, resume))
    assert [(outcome.result, outcome.keys) for outcome in outcomes] == [
        (Result.COMMITTED, KEYS[:10]),
        (Result.MISPLACED, KEYS[10:]),
    ]
    assert site.run(values_of(table)) == [b"1"] * 10


def test_id_that_the_shard_may_have_forgotten_is_refused(site):
    table = site.client.table("queues")
    (outcome,) = site.run(write(table, KEYS[:10], Resume("flotta:1:journal", Layout())))
    assert (outcome.result, outcome.error.reason) == (Result.REFUSED, ErrorReason.REQUEST_ID_UNTIMELY)
    assert site.run(values_of(table)) == []


def test_session_reads_its_own_deletions(site):
    site.reshard(2)
    session = site.client.table("queues").session()
    for key in KEYS:
        site.run(session.put(key, b"v"))
    assert len(session._calls.session._revisions) == 2
    assert site.run(session.delete_many([*KEYS, *KEYS, b"absent"])) == len(KEYS)
    assert not session._calls.session._revisions  # so the next reads are STRONG
    assert site.run(session.get_many(KEYS, consistency=Consistency.EVENTUAL)) == [None] * len(KEYS)


@pytest.mark.parametrize("shards", [1, 2])
def test_each_step_of_a_range_deletion_has_the_timeout_and_reports_progress(site, monkeypatch, shards):
    monkeypatch.setattr(range_deletes, "TXN_ROWS_MAX", 100)
    table = site.client.table(site.run(site.client.create_table("rows", shards=shards, replicas=1)).name)
    site.run(table.put_many({b"k%05d" % number: b"" for number in range(10_001)}, atomic=False))
    reports = []
    clock = time.monotonic
    monkeypatch.setattr("time.monotonic", lambda: clock() + 10 * len(reports))  # each report outlasts the timeout
    assert site.run(table.delete_range("k", on_progress=reports.append, timeout_ms=1_000)) == 10_001
    assert reports == [4_000, 8_000, 10_001]
    assert site.run(values_of(table)) == []


@pytest.mark.parametrize("options", [{"on_progress": 1}, {"on_progress": print, "count": False}])
def test_bad_progress_callback_deletes_nothing(site, options):
    table = site.client.table("queues")
    site.run(table.put("k", "v"))
    with pytest.raises(InvalidArgumentError, match="on_progress"):
        site.run(table.delete_range("k", **options))
    assert site.run(values_of(table)) == [b"v"]
