"""What an archiver tidies up while it runs."""

from __future__ import annotations

from pathlib import Path
from typing import Any, cast

from flotta_admin.backups.archiver.chains import Chains, Gap
from flotta_admin.backups.archiver.change_log import ChangeLog
from flotta_admin.backups.archiver.fulls import FullBackups
from flotta_admin.backups.archiver.report import ArchiveReport
from flotta_admin.backups.archiver.retention import Full
from flotta_admin.backups.archiver.tidying import Tidying
from flotta_backup.stores.store import FolderStore
from made_archive import MadeArchive, MadeTable
from manual_clock import ManualClock

HOUR = 3_600_000
DAY = 24 * HOUR
NOW = 20_000 * DAY


class World:
    def __init__(self, folder: Path, keep_ms: int) -> None:
        self.archive = MadeArchive(folder, [MadeTable("orders", "t10009")])
        self.chains, self.report, clock = Chains(), ArchiveReport(str(folder)), ManualClock(NOW)
        store, unused = FolderStore(folder), cast(Any, None)
        self.fulls = FullBackups(
            store, unused, unused, clock, self.chains, "1a2b", DAY, self.report, want_state=lambda: None
        )
        self.tidying = Tidying(store, clock, self.chains, ChangeLog(store, "1a2b"), self.fulls, self.report, keep_ms)


async def test_a_full_backup_that_becomes_complete_meanwhile_stays(tmp_path: Path) -> None:
    world = World(tmp_path / "archive", keep_ms=HOUR)
    world.archive.end_round(NOW)
    complete, made = world.fulls.complete, list[Path]()

    def complete_before_another() -> list[Full]:
        found = complete()
        made.append(world.archive.save(NOW - 3 * HOUR, NOW))
        return found

    world.fulls.complete = complete_before_another  # type: ignore[method-assign]
    await world.tidying.tidy()
    assert len(list(made[0].iterdir())) == 2


async def test_gaps_are_known_as_long_as_a_full_backup_from_before_them_is_there(tmp_path: Path) -> None:
    world = World(tmp_path / "archive", keep_ms=7 * DAY)
    world.archive.save(NOW - 10 * DAY, NOW - 10 * DAY + HOUR)
    gaps = [Gap("t10009", "orders", NOW - days * DAY, NOW - days * DAY + HOUR, "") for days in (12, 9, 3)]
    world.chains.gaps = list(gaps)
    await world.tidying.tidy()
    assert (world.report.from_ms, world.chains.gaps) == (NOW - 10 * DAY + HOUR, gaps[1:])
