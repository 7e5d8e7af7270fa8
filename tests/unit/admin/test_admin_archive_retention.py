"""What is deleted from an archive, and what a restore still needs."""

from __future__ import annotations

from dataclasses import replace

from flotta_admin.backups.archiver.retention import Full, too_old
from flotta_backup.format.names import ChangesName, FullBackupName, StateName

HOUR = 3_600_000
DAY = 24 * HOUR
NOW = 100 * DAY


def full(days_ago: float, *tables: str, run: str = "1a2b") -> Full:
    begun_ms = NOW - int(days_ago * DAY)
    return Full(FullBackupName(begun_ms, run), begun_ms, begun_ms + HOUR, tables)


def files(fulls: list[Full]) -> list[str]:
    return [file for one in fulls for file in (f"{one.name}/a.rows", one.name.manifest)]


def changes(days_ago: float) -> str:
    return str(ChangesName(NOW - int(days_ago * DAY) - HOUR, NOW - int(days_ago * DAY), "1a2b"))


def test_the_newest_full_backup_before_the_period_stays_with_all_changes_since() -> None:
    fulls = [full(days, "t1", "t2") for days in (9.5, 8.5, 7.5, 6.5)]
    logs = [changes(days) for days in (9, 8, 7.6, 7.4, 3)]
    old = too_old([*files(fulls), *logs], fulls, {}, NOW, 7 * DAY)
    assert (
        old
        == [
            *(one.name.manifest for one in fulls[:2]),  # first, so that no backup looks complete
            *(f"{one.name}/a.rows" for one in fulls[:2]),
            *logs[:3],
        ]
    )


def test_a_table_without_a_newer_backup_keeps_its_old_one_until_it_was_dropped_long_ago() -> None:
    fulls = [full(30, "t1"), full(8, "t2"), full(1, "t2")]
    names = [*files(fulls), changes(20)]
    assert too_old(names, fulls, {}, NOW, 7 * DAY) == []
    assert too_old(names, fulls, {"t1": NOW - 6 * DAY}, NOW, 7 * DAY) == []
    dropped = {"t1": NOW - 8 * DAY}
    assert too_old(names, fulls, dropped, NOW, 7 * DAY) == [*reversed(files(fulls[:1])), changes(20)]


def test_of_overlapping_backups_the_one_that_began_last_stays_too() -> None:
    slow = full(8, "t1")
    fulls = [full(9, "t1"), slow, replace(full(7.99, "t1", run="3c4d"), ended_ms=slow.ended_ms - 1)]
    assert set(too_old(files(fulls), fulls, {}, NOW, 7 * DAY)) == set(files(fulls[:1]))


def test_remains_and_old_states_go_and_foreign_files_stay() -> None:
    running, abandoned = full(0.5, "t1"), full(1.5, "t1", run="3c4d")
    states = [str(StateName(NOW - days * DAY, "1a2b")) for days in (0, 2)]
    names = [f"{running.name}/a.rows", f"{abandoned.name}/a.rows", *states, "notes.txt", "monday/manifest.json"]
    assert too_old(names, [], {}, NOW, 7 * DAY) == [f"{abandoned.name}/a.rows", states[1]]


def test_a_full_backup_may_take_longer_than_changes_are_kept() -> None:
    growing, rows = full(3, "t1"), f"{full(3).name}/a.rows"
    logs = [changes(days) for days in (4, 2.9, 2, 0)]
    assert too_old([rows, *logs], [], {}, NOW, DAY) == logs[:1]
    assert too_old([rows, *logs], [], {}, NOW, DAY, given_up=[str(growing.name)]) == [rows, *logs[:3]]
    assert too_old([rows, *logs[:3]], [], {}, NOW, DAY) == [rows, *logs[:3]], "its archiver has ended"


def test_a_backup_that_cannot_be_read_stays_as_long_as_it_might_be_needed() -> None:
    unread = [full(days, "t1") for days in (8, 2)]
    assert too_old(files(unread), [], {}, NOW, 7 * DAY) == [*reversed(files(unread[:1]))]


def test_without_any_full_backup_only_changes_before_the_period_go() -> None:
    logs = [changes(8), changes(6)]
    assert too_old(logs, [], {}, NOW, 7 * DAY) == logs[:1]
