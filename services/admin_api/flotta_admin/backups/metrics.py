"""Metrics for the age of the newest backup and for archive lag."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Final

from flotta_cluster.errors import Unavailable
from flotta_runtime.clock import Clock
from flotta_runtime.metrics import Metrics
from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from flotta_admin.backups.archiver.archiver import Archiver
from flotta_admin.backups.backup_folder import BackupFolder
from flotta_admin.backups.saved_backups import SavedBackup

EVERY_S: Final = 30.0


class BackupTimes(Collector):
    """`run()` looks for new backups in `folder`, if there is one, until it is cancelled."""

    def __init__(self, folder: BackupFolder | None, archiver: Archiver | None, clock: Clock, metrics: Metrics) -> None:
        self._folder = folder
        self._archiver = archiver
        self._clock = clock
        self.newest_ms = 0
        self.newest_tried_ms = 0
        metrics.registry.register(self)

    async def run(self) -> None:
        while self._folder is not None:
            with suppress(Unavailable):  # the disk does not answer
                self.take((await self._folder.found()).backups)
            await asyncio.sleep(EVERY_S)

    def take(self, found: Sequence[SavedBackup]) -> None:
        """Backups that Armada itself has made do not count."""
        self.newest_ms = max((one.full_ms for one in found if not one.is_foreign), default=0)
        good = (one.trial.ended_ms for one in found if one.trial is not None and not one.trial.problem)
        self.newest_tried_ms = max(good, default=0)

    def collect(self) -> Iterator[Metric]:
        report = self._archiver.report if self._archiver is not None else None
        yield _gauge(
            "flotta_admin_backup_last_success_timestamp_seconds",
            "Completion time of the newest complete backup in backup_dir or the archive, as a Unix timestamp.",
            max(self.newest_ms, report.full_ms if report is not None else 0),
        )
        yield _gauge(
            "flotta_admin_backup_last_tried_timestamp_seconds",
            "Completion time of the newest backup that passed `flotta check DIR --restore`, as a Unix timestamp. For "
            "an archive, the point in time that was restored.",
            self.newest_tried_ms,
        )
        yield _gauge(
            "flotta_admin_archive_until_timestamp_seconds",
            "The latest point in time to which every archived table can be restored, as a Unix timestamp.",
            report.until_ms if report is not None else 0,
        )
        yield _gauge(
            "flotta_admin_archive_lag_seconds",
            "How far the archive lags behind the cluster.",
            report.lag_ms(self._clock.wall_ms()) if report is not None else None,
        )


def _gauge(name: str, meaning: str, value_ms: int | None) -> Metric:
    """Without a value there is no sample. A time of 0 is none."""
    family = GaugeMetricFamily(name, meaning)
    if value_ms is not None and (value_ms or not name.endswith("timestamp_seconds")):
        family.add_metric((), value_ms / 1000)
    return family
