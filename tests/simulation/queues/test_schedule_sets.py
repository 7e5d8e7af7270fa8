"""Schedules as applications declare them: whole sets, and ticks that must not overlap."""

import asyncio
from datetime import UTC, timedelta
from zoneinfo import ZoneInfo

import pytest
from flotta import InvalidArgumentError, Schedule
from flotta._async.queues.schedules import replace_schedules
from flotta._core.queues.schedule_spec import new_declaration

from tests.simulation.queues.schedule_sites import HOUR_MS, site_of, utc_ms

pytestmark = pytest.mark.slow

HOURLY = "0 * * * *"
OLD = [Schedule("digest", HOURLY, "old"), Schedule("cleanup", HOURLY, "cleanup")]
NEW = [Schedule("digest", HOURLY, "new", priority=1), Schedule("renamed", HOURLY, "cleanup")]


def hour(number):
    return utc_ms("2031-01-01") + number * HOUR_MS


def names(site):
    return [info.name for info in site.run(site.mail.schedules())]


@pytest.fixture(scope="module")
def rare_clock_checks():
    """Here nodes compare their clocks as often as in production."""


@pytest.fixture
def site():
    with site_of(nodes=1) as site:
        yield site


def test_versions_roll_forward_and_back_without_doubling_a_tick(site):
    other = site.client.queue("other")
    site.run(other.set_schedules(OLD))
    assert site.run(site.mail.set_schedules(OLD))
    for number in (1, 2):
        site.set_time(hour(number))
        for version in (NEW, OLD):
            assert site.run(site.mail.set_schedules(version))
            assert names(site) == sorted(schedule.name for schedule in version)
            site.calm.wait(1_500)
    (node,) = site.world.storages
    node.handler.no_puts = "the disk is nearly full"
    assert not site.run(site.mail.set_schedules(OLD))
    node.handler.no_puts = ""
    assert site.run(site.mail.set_schedules([]))
    site.set_time(hour(3))
    assert site.ticks() == [hour(1), hour(1), hour(2), hour(2)]
    assert len(site.ticks("other")) == 6


def test_racing_versions_leave_one_whole_set(site):
    async def deploy():
        await asyncio.gather(*(site.mail.set_schedules([Schedule(name, HOURLY, "")]) for name in "abcdef"))

    site.run(deploy())
    assert len(names(site)) == 1


def test_schedule_that_moves_between_shards_keeps_its_times(site):
    site.reshard(4)
    queues = ["mail", "images", "a", "b"]
    for number, name in enumerate(queues):
        queue = site.client.queue(name)
        assert site.run(replace_schedules(queue._calls, queues, [new_declaration(queue._spec, OLD[0])], None))
        assert site.run(queue.schedules())[0].last_ms == (hour(number) if number else 0)
        site.set_time(hour(number + 1))
    assert [site.ticks(name) for name in queues] == [[hour(number)] for number in (1, 2, 3, 4)]


def test_largest_set_replaces_another(site):
    for version in ("a", "b"):
        wanted = [f"{version}{number:03}" for number in range(1_000)]
        assert site.run(site.mail.set_schedules(Schedule(name, HOURLY, "") for name in wanted))
    assert names(site) == wanted


def test_nicknames_and_zone_objects_are_stored_in_plain_form(site):
    oslo = Schedule("a", "@daily", "", zone=ZoneInfo("Europe/Oslo"))
    site.run(site.mail.set_schedules([oslo, Schedule("b", "@weekly", "", zone=UTC)]))
    assert [(info.cron, info.zone, info.next_ms) for info in site.run(site.mail.schedules())] == [
        ("0 0 * * *", "Europe/Oslo", hour(23)),
        ("0 0 * * 0", "UTC", utc_ms("2031-01-05")),
    ]
    assert not site.run(site.mail.schedule("b", "0 0 * * 0", "")), "both calls have the same defaults"


def test_step_beyond_its_field_is_refused_but_a_stored_one_ticks(site):
    declared = new_declaration(site.mail._spec, Schedule("poll", HOURLY, ""))
    declared.row.cron = "*/90 * * * *"
    site.run(replace_schedules(site.mail._calls, ["mail"], [declared], None))
    with pytest.raises(InvalidArgumentError, match="the minute has only 60 values, so the step 90"):
        site.run(site.mail.schedule("poll", "*/90 * * * *", ""))
    with pytest.raises(InvalidArgumentError, match="schedule 'other': cron is"):
        site.run(site.mail.set_schedules([Schedule("other", "0 */36 * * *", "")]))
    site.set_time(hour(1))
    assert site.ticks() == [hour(1)]


def test_tick_is_skipped_until_the_previous_job_is_finished_or_dead(site):
    def declare(**options):
        return site.run(site.mail.schedule("sync", HOURLY, "", catch_up_ms=timedelta(days=1), **options))

    def ticks_at(number):
        site.set_time(hour(number))
        (info,) = site.run(site.mail.schedules())
        return info.last_ms, info.skipped_ms

    declare(priority=3)
    assert ticks_at(1) == (hour(1), 0)
    declare(priority=4, overlap=False)
    assert ticks_at(3) == (hour(1), hour(3)), "it is ready, under its earlier priority"
    assert not declare(priority=4, overlap=False)
    consumer = site.mail.consume(lease_ms=timedelta(days=1))
    (job,) = site.run(consumer.take())
    assert ticks_at(4) == (hour(1), hour(4)), "it runs"
    site.run(job.retry(delay_ms=HOUR_MS // 2))
    assert ticks_at(5) == (hour(1), hour(5)), "it waits for its retry"
    site.run(consumer.ack(site.run(consumer.take())))
    assert ticks_at(6) == (hour(6), hour(5))
    site.run(consumer.bury(site.run(consumer.take())))
    assert ticks_at(7) == (hour(7), hour(5))
    assert site.ticks() == [hour(7)]
    site.run(consumer.close())
