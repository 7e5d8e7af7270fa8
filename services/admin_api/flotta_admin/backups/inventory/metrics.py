"""Metrics for the age and coverage of backups, and for archive lag."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import count
from typing import Final

from flotta_cluster.errors import Unavailable
from flotta_cluster.tables.table_records import chosen_tables
from flotta_cluster.text_format import name_some
from flotta_proto.kvdb.coordinator_pb2 import ClusterState
from flotta_runtime.clock import Clock
from flotta_runtime.monitoring.metrics import Metrics
from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from flotta_admin.backups.archiver.archiver import Archiver
from flotta_admin.backups.inventory.backup_folder import BackupFolder
from flotta_admin.backups.inventory.restorable import restore_points
from flotta_admin.backups.inventory.saved_backups import SavedBackup
from flotta_admin.cluster.known_map import MapCache

EVERY_S: Final = 30.0
NOTICE_AFTER_MS: Final = 1_800_000  # as long as the alert FlottaNoBackup waits


class BackupTimes(Collector):
    """The Prometheus collector for the age of backups and the lag of the archive.

    `run()` looks for new backups in `folder`, if there is one, and for new tables, until it is cancelled.
    """

    def __init__(self, folder: BackupFolder | None, archiver: Archiver | None, clock: Clock, metrics: Metrics) -> None:
        self._folder = folder
        self._archiver = archiver
        self._clock = clock
        self.newest_ms = 0
        self.newest_tried_ms = 0
        self._backups: Sequence[SavedBackup] = ()
        self._points: dict[str, int] = {}  # see `restore_points`
        self._missing_since_ms: dict[str, int] = {}  # the tables without a backup
        metrics.registry.register(self)

    async def run(self, known_map: MapCache) -> None:
        for rounds in count():
            if self._folder is not None:
                with suppress(Unavailable):  # the disk does not answer
                    listed = await self._folder.found()
                    self.take(listed.backups)
            is_due = rounds or self._backups or self._archiver  # without backups, the start needs no shard map
            if is_due and (known := await known_map.latest()).confirmed_ms:
                self.check_tables(known.state)
            await asyncio.sleep(EVERY_S)

    def take(self, backups: Sequence[SavedBackup]) -> None:
        """Backups that Armada itself has made do not count."""
        self._backups = backups
        self.newest_ms = max((backup.full_ms for backup in backups if not backup.is_foreign), default=0)
        good = (backup.trial.ended_ms for backup in backups if backup.trial is not None and not backup.trial.problem)
        self.newest_tried_ms = max(good, default=0)

    def check_tables(self, state: ClusterState) -> None:
        archiver = self._archiver
        now_ms = self._clock.monotonic_ms()
        archived = {} if archiver is None else dict.fromkeys(archiver.chains.names.values(), archiver.report.until_ms)
        tables = [table.name for table in chosen_tables(state, None)]
        self._points = restore_points(state.cluster_id, tables, self._backups, archived)
        missing = (name for name, point_ms in self._points.items() if not point_ms)
        self._missing_since_ms = {name: self._missing_since_ms.get(name, now_ms) for name in missing}

    def notice(self) -> str:
        """Names the tables that the backups leave out. Empty for a cluster that has never been backed up."""
        due_ms = self._clock.monotonic_ms() - NOTICE_AFTER_MS
        names = sorted(name for name, since_ms in self._missing_since_ms.items() if since_ms <= due_ms)
        return f"no usable backup contains {name_some(names)}: run `flotta backup`" if names and self.newest_ms else ""

    def collect(self) -> Iterator[Metric]:
        archiver = self._archiver
        report = archiver.report if archiver is not None else None
        yield _gauge(
            "flotta_admin_backup_last_success_timestamp_seconds",
            "Completion time of the newest complete backup in backup_dir or the archive, as a Unix timestamp.",
            max(self.newest_ms, report.full_ms if report is not None else 0),
        )
        yield GaugeMetricFamily(
            "flotta_admin_backup_missing_tables",
            "Tables that neither the archive nor a usable backup in backup_dir contains.",
            len(self._missing_since_ms),
        )
        yield _gauge(
            "flotta_admin_backup_oldest_table_timestamp_seconds",
            "The newest restore point of the table that was backed up longest ago, as a Unix timestamp.",
            min(filter(None, self._points.values()), default=0),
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
            archiver.report.lag_ms(archiver.clock.wall_ms()) if archiver is not None else None,
        )


def _gauge(name: str, meaning: str, value_ms: int | None) -> Metric:
    """Without a value there is no sample. A time of 0 is none."""
    family = GaugeMetricFamily(name, meaning)
    if value_ms is not None and (value_ms or not name.endswith("timestamp_seconds")):
        family.add_metric((), value_ms / 1000)
    return family
