"""Groups and plain jobs are served round-robin."""

import pytest
from flotta_cluster.queue_rows import new_job_id
from flotta_storage.queues import ready_markers, take_requests

from tests.harness.queues.queue_steps import MAIL, marker
from tests.simulation.queues.schedule_sites import site_of, utc_ms

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def rare_clock_checks():
    """Here nodes compare their clocks as often as in production."""


@pytest.fixture
def site():
    with site_of(nodes=1) as site:
        yield site


def put_backlog(site, group, count):
    return site.run(site.mail.put_many([f"{group}{number}" for number in range(count)], group=group))


def run_job(site):
    async def run():
        (expected,) = await site.mail.peek(1)
        async with site.mail.consume() as consumer:
            (job,) = await consumer.take()
            await job.ack()
        assert job.id == expected.id
        return job.value.decode()

    return site.run(run())


def run_jobs(site, count):
    return " ".join(run_job(site) for _ in range(count))


def test_second_customer_waits_for_one_job_of_a_backlog(site):
    put_backlog(site, "a", 100)
    put_backlog(site, "b", 1)
    assert run_jobs(site, 4) == "a0 b0 a1 a2"
    put_backlog(site, "c", 1)
    assert run_jobs(site, 2) == "a3 c0"


@pytest.mark.parametrize("variant", ["cached", "long", "forgotten", "limited"])
def test_backlogs_alternate_between_higher_and_lower_priorities(site, monkeypatch, variant):
    monkeypatch.setattr(take_requests, "UNUSED_MS", 300)
    if variant == "long":
        monkeypatch.setattr(ready_markers, "KNOWN_ROWS_MAX", 0)
    if variant == "limited":
        site.run(site.mail.limit(running=1))
    site.run(site.mail.put("low", priority=-1))
    for group in "abc":
        put_backlog(site, group, 3)
    site.run(site.mail.put("plain"))
    assert run_jobs(site, 5) == "a0 b0 c0 plain a1"
    site.run(site.mail.put("high", priority=1))
    for expected in ("high", "b1", "c1", "a2", "b2", "c2", "low"):
        if variant == "forgotten":
            site.calm.wait(2_500)
        assert run_job(site) == expected


def test_stream_of_plain_jobs_does_not_starve_a_group(site):
    put_backlog(site, "a", 3)
    order = []
    for _ in range(8):
        site.run(site.mail.put("p"))
        order.append(run_job(site))
    assert " ".join(order) == "a0 p a1 p p a2 p p"


def test_group_does_not_wait_for_a_job_from_a_fast_clock(site):
    job_id = new_job_id(0, utc_ms("2032-01-01"), 0, "0" * 14)

    async def put_early(t):
        t.put(MAIL.body(job_id), "next-year")
        t.put(MAIL.ready(job_id), marker())

    put_backlog(site, "a", 2)
    site.run(site.mail.put("plain"))
    site.run(site.client.table("queues").transact(put_early))
    assert run_jobs(site, 4) == "a0 plain a1 next-year"


def test_job_with_a_rank_is_ready_and_can_be_removed(site):
    _, waiting_id, _ = put_backlog(site, "a", 3)
    put_backlog(site, "b", 2)
    site.run(site.mail.put("plain"))
    assert run_jobs(site, 3) == "a0 b0 plain"
    site.reshard(2)
    stats = site.run(site.mail.stats())
    assert (stats.ready, stats.delayed, stats.blocked) == (2, 0, 1)
    assert stats.oldest_ready_ms < 600_000
    assert site.run(site.mail.get(waiting_id)).state == "ready"
    assert site.run(site.mail.cancel(waiting_id))
    assert site.run(site.mail.purge()) == 2
    assert site.run(site.client.table("queues").count("!q{")) == 0
