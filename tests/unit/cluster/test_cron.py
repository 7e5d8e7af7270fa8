"""The ticks of cron expressions, above all when the clocks change. Expected times are in UTC."""

import re
import subprocess
import sys
import zoneinfo
from datetime import UTC, datetime
from importlib.resources import files
from zoneinfo import ZoneInfo

import pytest
from flotta_cluster.queues.cron import CronRule, ScheduleError, check_steps, load_zone
from hypothesis import given
from hypothesis import strategies as st

pytestmark = pytest.mark.slow

OSLO = "Europe/Oslo"  # in 2031, its clocks change at 01:00 UTC on March 30 and October 26


def utc_ms(text):
    return int(datetime.fromisoformat(f"2031-{text}").replace(tzinfo=UTC).timestamp()) * 1000


CASES = {
    "skipped time runs after the gap": ("30 2 * * *", OSLO, "03-29 00:00", "03-29 01:30, 03-30 01:00, 03-31 00:30"),
    "skipped times share one tick": ("0,30 2,3 * * *", OSLO, "03-30 00:00", "03-30 01:00, 03-30 01:30, 03-31 00:00"),
    "repeated time runs once": ("30 2 * * *", OSLO, "10-25 00:00", "10-25 00:30, 10-26 00:30, 10-27 01:30"),
    "start in the repeated hour": ("30 2 * * *", OSLO, "10-26 01:10", "10-27 01:30"),
    "interval in spring": ("30 * * * *", OSLO, "03-30 00:00", "03-30 00:30, 03-30 01:30, 03-30 02:30"),
    "interval in autumn": ("30 * * * *", OSLO, "10-26 00:00", "10-26 00:30, 10-26 01:30, 10-26 02:30"),
    "interval in the skipped hour": ("*/30 2 * * *", OSLO, "03-30 00:00", "03-31 00:00, 03-31 00:30"),
    "skipped midnight": ("0 0 * * *", "America/Havana", "03-08 00:00", "03-08 05:00, 03-09 05:00, 03-10 04:00"),
    "seconds": ("*/20 * * * * *", "UTC", "01-01 00:00:30", "01-01 00:00:40, 01-01 00:01"),
    "day of month or of week": ("0 0 2 * MON", "UTC", "01-01 00:00", "01-02 00:00, 01-06 00:00"),
    "last day": ("0 0 L * *", "UTC", "02-01 00:00", "02-28 00:00, 03-31 00:00"),
}


@pytest.mark.parametrize(("cron", "zone", "start", "expected"), CASES.values(), ids=CASES)
def test_ticks(cron, zone, start, expected):
    rule = CronRule(cron, zone)
    ticks = [utc_ms(text) for text in expected.split(", ")]
    assert [rule.first_after(time_ms) for time_ms in (utc_ms(start), *ticks[:-1])] == ticks
    for tick_ms in ticks:
        assert rule.first_after(tick_ms - 1) == tick_ms
        assert rule.last_between(ticks[0], tick_ms) == tick_ms
        assert rule.last_between(ticks[0], rule.first_after(tick_ms) - 1) == tick_ms


INTERVALS = {
    "*/15 5 * * *": lambda local: local.hour == 5,
    "*/15 1,2 * * *": lambda local: local.hour in (1, 2),
    "0 */3 * * *": lambda local: local.minute == 0 and local.hour % 3 == 0,
    "*/15 0 * * SUN": lambda local: local.hour == 0 and local.isoweekday() == 7,
    "*/15 23 5 4 *": lambda local: (local.month, local.day, local.hour) == (4, 5, 23),
}


@pytest.mark.parametrize("zone", [OSLO, "Australia/Lord_Howe", "America/Santiago", "America/Havana"])
def test_intervals_tick_whenever_the_local_clock_matches(zone):
    times_ms = range(utc_ms("01-01"), utc_ms("12-31"), 900_000)
    clock = {time_ms: datetime.fromtimestamp(time_ms / 1000, ZoneInfo(zone)) for time_ms in times_ms}
    for cron, matches in INTERVALS.items():
        rule = CronRule(cron, zone)
        ticks = [time_ms for time_ms, local in clock.items() if matches(local)]
        assert [rule.first_after(time_ms) for time_ms in (times_ms[0] - 1, *ticks[:-1])] == ticks, cron


def test_last_tick_of_a_long_outage_takes_few_steps(monkeypatch):
    rule = CronRule("* * * * * *", OSLO)
    asked = []
    first_after = rule.first_after
    monkeypatch.setattr(rule, "first_after", lambda time_ms: asked.append(time_ms) or first_after(time_ms))
    assert rule.last_between(utc_ms("01-01"), utc_ms("12-31") + 999) == utc_ms("12-31")
    assert len(asked) < 40


@pytest.mark.parametrize(
    ("cron", "zone", "message"),
    [
        ("", "UTC", "five fields"),
        ("@daily", "UTC", "five fields"),
        ("0 9 * * \x1b", "UTC", "five fields"),
        ("60 9 * * *", "UTC", "bad minute"),
        ("0 0 30 2 *", "UTC", "bad day-of-month"),
        ("0 0 */31 * MON#2", "UTC", "never fires"),
        ("* 2 * 3 0L", OSLO, "never fires"),
        ("0 30 2 * * *", "UTC", "with seconds"),
        ("0," * 100 + "0 * * * *", "UTC", "the limit is 200"),
        *(("0 9 * * *", zone, "IANA name") for zone in ("", "Oslo", "europe/oslo", "localtime", "Europe", "../UTC")),
    ],
)
def test_invalid_rule_is_refused(cron, zone, message):
    with pytest.raises(ScheduleError, match=message):
        CronRule(cron, zone).first_after(utc_ms("01-01"))


FIELD = st.lists(st.sampled_from([*"*/-,#0125L", "W", "MON", "31"]), min_size=1, max_size=5).map("".join)


@given(field=FIELD, position=st.integers(0, 5))
def test_any_field_gives_a_later_tick_or_a_schedule_error(field, position):
    """Any other exception would stop a leader."""
    fields = ["*"] * 6
    fields[position] = field
    try:
        tick_ms = CronRule(" ".join(fields), OSLO).first_after(utc_ms("10-26 01:10"))
    except ScheduleError as error:
        assert str(error).startswith("cron is")
    else:
        assert tick_ms > utc_ms("10-26 01:10")


def test_sdk_loads_cronsim_on_first_use_and_needs_no_zone_files():
    program = (
        "import sys, flotta; flotta.Client; assert not {'cronsim', 'tzdata'} & set(sys.modules)\n"
        "import zoneinfo; zoneinfo.reset_tzpath([])\n"
        "from flotta_cluster.queues.cron import CronRule; print(CronRule('0 9 * * *', 'Europe/Oslo').first_after(0))"
    )
    assert subprocess.check_output([sys.executable, "-c", program]).strip() == b"28800000"


def test_zone_files_of_the_system_are_ignored(tmp_path):
    (tmp_path / "UTC").write_bytes(files("tzdata").joinpath("zoneinfo", "Japan").read_bytes())
    (tmp_path / "Japan").write_bytes(b"")
    zoneinfo.reset_tzpath([tmp_path])
    zoneinfo.ZoneInfo.clear_cache(only_keys=["UTC", "Japan"])
    load_zone.cache_clear()
    try:
        assert CronRule("0 12 * * *", "UTC").first_after(0) == 12 * 3_600_000
        assert CronRule("0 12 * * *", "Japan").first_after(0) == 3 * 3_600_000
    finally:
        zoneinfo.reset_tzpath()


@pytest.mark.parametrize(
    ("cron", "field"),
    [
        ("*/61 * * * * *", "second"),
        ("1,5/90 * * * *", "minute"),
        ("0 0-23/36 * * *", "hour"),
        ("0 0 */45 * *", "day of month"),
        ("0 0 1 */18 *", "month"),
        ("0 0 * * MON/14", "day of week"),
    ],
)
def test_step_beyond_its_field_is_refused(cron, field):
    with pytest.raises(ScheduleError, match=f"the {field} has only"):
        check_steps(cron)


def test_step_of_a_whole_field_is_accepted():
    check_steps("*/60 */60 */24 */31 */12 */7")


def test_suggested_schedules_tick_every_90_minutes():
    with pytest.raises(ScheduleError) as refusal:
        check_steps("*/90 * * * *")
    rules = [CronRule(cron, "UTC") for cron in re.findall(r"'(\d.*?)'", str(refusal.value))]
    ticks = [0]
    for _ in range(40):
        ticks.append(min(rule.first_after(ticks[-1]) for rule in rules))
    assert ticks == [number * 90 * 60_000 for number in range(41)]
