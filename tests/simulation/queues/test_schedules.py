"""Schedules, from the SDK to the leader's ticks, on a simulated clock that the tests set."""

import asyncio
from datetime import timedelta

import pytest
from flotta import (
    AsyncClient,
    PermissionDeniedError,
    PreconditionFailedError,
    QueueStats,
    RateLimitedError,
)
from flotta_cluster.queue_rows import QueueKeys
from flotta_cluster.queues.cron import ScheduleError
from flotta_proto.flotta.access_pb2 import ALL_TABLES, NONE, READ
from flotta_proto.flotta.schedules_pb2 import Schedule
from flotta_storage.queues import shard_schedules

from tests.simulation.calm_site import CalmSite
from tests.simulation.mirrors.mutual_mirrors import Place
from tests.simulation.queues.schedule_sites import HOUR_MS, Site, site_of, utc_ms
from tests.simulation.security.credential_users import Users

HOURLY = "0 * * * *"


def hours(*numbers):
    return [utc_ms("2031-01-01") + number * HOUR_MS for number in numbers]


@pytest.fixture(scope="module")
def rare_clock_checks():
    """Here nodes compare their clocks as often as in production."""


@pytest.fixture
def site():
    with site_of(nodes=1) as site:
        yield site


def test_tick_adds_an_ordinary_job_that_knows_its_time(site):
    mail = site.client.queue("mail", str, attempts_max=3)
    site.run(mail.put("plain"))
    assert site.run(mail.schedule("digest", HOURLY, "all", priority=7))
    (declared,) = site.run(mail.schedules())
    assert (declared.value, declared.last_ms, declared.next_ms) == ("all", 0, *hours(1))
    site.set_time(hours(1)[0] - 4_000)
    assert site.ticks() == [0]
    site.calm.wait(1_100)

    async def take_twice():
        async with mail.consume() as consumer:
            scheduled, plain = await consumer.take(2)
            await scheduled.retry(delay_ms=0)
            await plain.ack()
            (retried,) = await consumer.take()
            return plain, retried

    plain, job = site.run(take_twice())
    assert plain.tick_ms == 0
    assert (job.value, job.priority, job.attempt, job.attempts_max, job.tick_ms) == ("all", 7, 2, 3, *hours(1))
    (ticked,) = site.run(mail.schedules())
    assert [ticked.last_ms, ticked.next_ms] == hours(1, 2)


@pytest.mark.parametrize(("catch_up", "expected"), [({}, [9]), ({"catch_up_ms": timedelta(hours=3)}, [7, 8, 9])])
def test_outage_ends_with_one_job_unless_ticks_catch_up(site, catch_up, expected):
    site.run(site.mail.schedule("digest", HOURLY, "all", **catch_up))
    (node,) = site.world.storages
    node.on_crash = None
    node.crash(power=True, why="an outage")
    site.set_time(utc_ms("2031-01-01T09:30"))
    node.start()
    site.calm.wait(5_000)
    assert site.ticks() == hours(*expected)


def test_idle_shard_is_neither_read_nor_written(site, monkeypatch):
    site.run(site.mail.schedule("digest", HOURLY, "all"))
    site.calm.wait(8_000)  # until the shard has switched to timed request ids
    ((_, replica),) = site.leaders()
    index = replica.machine.applied_index()
    monkeypatch.setattr(shard_schedules, "find_queues", None)
    monkeypatch.setattr(shard_schedules, "live_row", None)
    assert not site.run(site.mail.schedule("digest", " 0  * * * * ", "all"))
    site.calm.wait(10_000)
    assert replica.machine.applied_index() == index
    site.run(site.mail.put("another row"))
    site.calm.wait(2_000)


def test_racing_declarations_write_once(site):
    async def deploy():
        return await asyncio.gather(*(site.mail.schedule("digest", HOURLY, "all") for _ in range(8)))

    assert sorted(site.run(deploy())) == [False] * 7 + [True]


def test_two_versions_that_alternate_lose_and_repeat_no_tick(site):
    site.run(site.mail.schedule("digest", HOURLY, "old"))
    for hour in (1, 2):
        (node,) = site.world.storages
        node.handler.no_puts = "the disk is nearly full"  # so that the tick is still due at the next change
        site.set_time(hours(hour)[0])
        node.handler.no_puts = ""
        for cron, value in ((HOURLY, "new"), ("0 */1 * * *", "new"), (HOURLY, "old"), (HOURLY, f"new {hour}")):
            assert site.run(site.mail.schedule("digest", cron, value))
        site.calm.wait(6_000)
    assert site.ticks() == hours(1, 2)


def test_new_rule_starts_at_its_declaration_and_removal_keeps_jobs(site):
    site.run(site.mail.schedule("digest", "0 9 * * *", "all"))
    site.set_time(utc_ms("2031-01-01T05:30"))
    site.run(site.mail.schedule("digest", HOURLY, "all"))
    site.calm.wait(2_000)
    assert site.ticks() == []
    site.set_time(hours(6)[0])
    assert [site.run(site.mail.unschedule("digest")) for _ in range(2)] == [True, False]
    site.set_time(hours(9)[0])
    assert (site.ticks(), site.run(site.mail.schedules())) == (hours(6), [])


def test_queue_with_only_a_schedule_is_listed(site):
    site.run(site.mail.schedule("digest", HOURLY, "all"))
    assert site.run(site.client.list_queues()) == [QueueStats("mail", schedules=1)]


def test_missing_table_has_no_schedules_and_is_not_created(site):
    queue = site.client.queue("mail", table="missing")
    assert (site.run(queue.schedules()), site.run(queue.unschedule("digest"))) == ([], False)
    assert "missing" not in [table.name for table in site.run(site.client.tables())]


def test_paused_queue_collects_ticks_and_a_purge_keeps_the_schedule(site):
    site.run(site.mail.schedule("digest", HOURLY, "all"))
    site.run(site.mail.pause())
    for time_ms in hours(1, 2):
        site.set_time(time_ms)
    assert site.ticks() == hours(1, 2)
    assert site.run(site.mail.purge()) == 2
    site.set_time(hours(3)[0])
    assert site.ticks() == hours(3)


def test_schedule_is_found_after_a_gap_in_the_history(site):
    (node,) = site.world.storages
    node.table.histories.bytes_max = 1
    site.run(site.mail.schedule("digest", HOURLY, "all"))
    site.set_time(hours(1)[0])
    assert site.ticks() == hours(1)


def test_full_disk_defers_ticks_and_lets_workers_start(site):
    site.run(site.mail.schedule("digest", HOURLY, "all"))
    (node,) = site.world.storages
    node.handler.no_puts = "the disk is nearly full"
    site.set_time(hours(1)[0])
    site.set_time(hours(2)[0])
    assert site.ticks() == []
    assert "digest" in site.advice() and "nearly full" in site.advice()
    assert not site.run(site.mail.schedule("digest", HOURLY, "all"))
    with pytest.raises(RateLimitedError):
        site.run(site.mail.schedule("other", HOURLY, "all", timeout_ms=500))
    node.handler.no_puts = ""
    site.calm.wait(6_000)
    assert (site.ticks(), site.advice()) == (hours(2), "")


def test_invalid_rows_are_reported_and_stop_no_other_schedule(site):
    rows = {
        "bytes": b"\xff",
        "empty": b"",
        "never": Schedule(cron="0 0 */31 * MON#2", zone="UTC", attempts_max=1).SerializeToString(),
        "time": Schedule(cron=HOURLY, zone="UTC", attempts_max=1, start_ms=1 << 63).SerializeToString(),
        "zone": Schedule(cron=HOURLY, zone="Mars/Olympus", attempts_max=1).SerializeToString(),
    }

    async def write(t):
        for name, value in rows.items():
            t.put(QueueKeys("mail").schedule(name), value)
        t.put(b"!q{\xff}s/digest", b"")

    site.run(site.client.table("queues").transact(write))
    site.run(site.mail.schedule("digest", HOURLY, "all"))
    site.set_time(hours(1)[0])
    assert site.ticks() == hours(1)
    assert [info.name for info in site.run(site.mail.schedules()) if info.error] == list(rows)
    assert "'!q{mail}s/bytes'" in site.advice() and "malformed" in site.advice()
    for name in rows:
        assert site.run(site.mail.schedule(name, HOURLY, "repaired"))
    site.set_time(hours(2)[0])
    assert (site.ticks(), site.advice()) == (hours(1, *[2] * 6), "")


@pytest.mark.parametrize("error", [ScheduleError("zone is unknown"), OSError("no files left"), AssertionError("a bug")])
def test_schedule_that_only_the_leader_cannot_evaluate_is_reported_and_recovers(site, monkeypatch, error):
    class FailingSchedule(shard_schedules.StoredSchedule):
        def __init__(self, value, written_ms):
            super().__init__(value, written_ms)
            if self.fields.zone != "UTC":
                raise error

    def declare():
        return site.run(site.mail.schedule("failing", HOURLY, "all", zone="America/Lima"))

    with monkeypatch.context() as patch:
        patch.setattr(shard_schedules, "StoredSchedule", FailingSchedule)
        declare()
        site.run(site.mail.schedule("working", HOURLY, "all"))
        site.set_time(hours(1)[0])
        assert site.ticks() == hours(1)
        failing, working = site.run(site.mail.schedules())
        assert str(error) in failing.error and not working.error
        assert "s/failing" in site.advice() and str(error) in site.advice()
        assert not declare()
    site.set_time(hours(1)[0] + 2 * shard_schedules.INVALID_RETRY_MS)
    assert (site.ticks(), site.advice()) == (hours(1, 1), "")
    assert [info.error for info in site.run(site.mail.schedules())] == ["", ""]


def test_schedule_from_a_shard_with_another_time(site):
    ahead = Schedule(cron=HOURLY, zone="UTC", attempts_max=1, start_ms=hours(500)[0], last_ms=hours(500)[0])

    async def write(t):
        t.put(QueueKeys("mail").schedule("digest"), ahead.SerializeToString())

    site.run(site.client.table("queues").transact(write))
    site.calm.wait(2_000)
    site.set_time(hours(1)[0])
    assert site.ticks() == hours(1)

    async def take():
        async with site.mail.consume() as consumer:
            await consumer.bury(await consumer.take())

    site.run(take())
    ahead.start_ms = hours(1)[0] - 1
    ahead.last_ms = 0
    site.run(site.client.table("queues").transact(write))
    site.calm.wait(2_000)
    assert site.run(site.mail.schedules())[0].last_ms == hours(1)[0]
    assert site.ticks() == [], "a tick whose job still exists gets no second marker"


def test_wrong_clocks_repeat_no_tick():
    with site_of(nodes=3) as site:
        site.run(site.mail.schedule("digest", HOURLY, "all"))
        ((leader, _),) = site.leaders()
        leader.wall_offset_ms += 5 * HOUR_MS
        site.calm.wait(5_000)
        assert site.ticks() == [], "one clock is outvoted"
        site.set_time(hours(2)[0])
        site.set_time(hours(1)[0] - 1_000, wait_ms=12_000)
        assert site.ticks() == hours(2)


def test_reader_may_list_schedules_but_not_change_them(site, monkeypatch):
    monkeypatch.setenv("FLOTTA_ALLOW_PLAINTEXT", "true")
    site.run(site.mail.schedule("digest", HOURLY, "all"))
    users = Users(site.calm)
    users.grant("anonymous", NONE, scope=ALL_TABLES)
    users.create("reader")
    users.grant("reader", READ, "queues")
    client = AsyncClient(site.world.gateways[0].address, token="reader")
    mail = client.queue("mail")
    for change in (mail.schedule("digest", HOURLY, "other"), mail.unschedule("digest"), mail.set_schedules([])):
        with pytest.raises(PermissionDeniedError):
            site.run(change)
    assert [info.value for info in site.run(mail.schedules())] == [b"all"]
    site.run(client.close())


def test_schedules_survive_a_split_and_a_merge(site):
    names = ["mail", "images", "a", "b", "c"]
    for name in names:
        site.run(site.client.queue(name).schedule("digest", HOURLY, "all"))
    for hour, shards in ((1, 4), (2, 1)):
        site.reshard(shards)
        site.set_time(hours(hour)[0])
    assert [site.ticks(name) for name in names] == [hours(1, 2)] * len(names)


def test_mirror_ticks_only_after_its_promotion(site):
    site.run(site.mail.schedule("digest", HOURLY, "all"))
    rome = Place(site.calm, site.world)
    paris = Place(site.calm, CalmSite(site.calm, "queues").world)
    mirror = Site(site.calm, paris.world, site.processes)
    paris.follows("queues")
    site.set_time(hours(1)[0])
    assert mirror.ticks() == hours(1)
    for change in (
        mirror.mail.schedule("other", HOURLY, "all"),
        mirror.mail.unschedule("digest"),
        mirror.mail.set_schedules([]),
    ):
        with pytest.raises(PreconditionFailedError, match="mirror"):
            mirror.run(change)
    paris.cut(rome)
    site.set_time(hours(2)[0])
    assert mirror.ticks() == hours(1)
    paris.promote("queues", unsafe=True)
    site.calm.wait(3_000)
    assert mirror.run(mirror.mail.peek())[1].id == site.run(site.mail.peek())[1].id
    site.set_time(hours(3)[0])
    assert mirror.ticks() == hours(1, 2, 3)
    mirror.run(mirror.client.close())
