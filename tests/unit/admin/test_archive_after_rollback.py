"""A cluster is rolled back, and writes to the same archive with the same table ids, revisions and map versions."""

from copy import deepcopy

import pytest
from flotta_admin.backups.archiver.retention import outdated_files
from flotta_backup.pitr.reading import ArchiveReader
from flotta_backup.stores.store import FolderStore

from tests.harness.backups.made_archive import MadeArchive, MadeTable
from tests.unit.backups.archive_restores import T0, restored

HOUR_MS = 3_600_000
DAY_MS = 24 * HOUR_MS
KEEP_MS = 3 * DAY_MS


def archive_day(archive, day, value):
    """A full backup, and a change of each table."""
    now_ms = T0 + day * DAY_MS
    archive.end_round(now_ms)
    archive.save(now_ms + 1_000, now_ms + 2_000)
    for table in archive.tables:
        table.put(now_ms + HOUR_MS, b"day %d" % day, value)
    archive.end_round(now_ms + 3 * HOUR_MS)


def values_at(archive, day):
    tables, _ = restored(archive, T0 + day * DAY_MS + 2 * HOUR_MS)
    return {name: {row.value for row in rows.values()} for name, rows in tables.items()}


def apply_retention(archive, day):
    store = FolderStore(archive.folder)
    table_ids = [table.table_id for table in archive.tables]
    now_ms = T0 + day * DAY_MS + 4 * HOUR_MS
    store.remove(outdated_files(ArchiveReader(store).survey(), table_ids, now_ms, KEEP_MS, ()))


@pytest.mark.parametrize("new_table_id", ["t10010", "t10011"], ids=["reused id", "other id"])
@pytest.mark.parametrize("versions_a_day", [1, 50], ids=["map stays behind", "map overtakes"])
def test_both_histories_keep_their_files_for_the_whole_period(tmp_path, new_table_id, versions_a_day):
    orders = MadeTable("orders", "t10009")
    first = MadeArchive(tmp_path / "archive", [orders])
    archive_day(first, 0, b"shared")
    second = MadeArchive(first.folder, [deepcopy(orders), MadeTable("new", new_table_id)], run="3c4d")
    first.tables.append(MadeTable("forgotten", "t10010"))
    first.map_version += 20
    for day in (1, 2):
        archive_day(first, day, b"forgotten")
    oldest_files = set(first.folder.iterdir())

    for day in (3, 4):
        second.map_version += versions_a_day
        archive_day(second, day, b"new")
        apply_retention(second, day)
        assert values_at(second, 2) == {"orders": {b"shared", b"forgotten"}, "forgotten": {b"forgotten"}}
    assert oldest_files - set(first.folder.iterdir()), "retention has deleted nothing"

    second_files = set(first.folder.glob("*3c4d*"))
    apply_retention(second, 5)
    assert set(first.folder.glob("*3c4d*")) == second_files
