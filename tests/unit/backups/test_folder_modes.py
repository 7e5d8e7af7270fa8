"""Backups and archives give nothing to other users."""

import os
import stat
from pathlib import Path
from unittest import mock

from flotta_admin.backups.inventory.backup_folder import BackupFolder
from flotta_backup.format.folder_modes import make_directory
from flotta_runtime.clock import SYSTEM_CLOCK
from flotta_server.archive_folder import prepare_archive
from flotta_server.records import Archive

from tests.harness.backups.made_archive import MadeArchive, MadeTable


def mode_of(path):
    return stat.S_IMODE(path.stat().st_mode)


def test_setgid_folder_needs_no_chmod_and_the_umask_is_restored(tmp_path):
    tmp_path.chmod(0o2750)
    umask = os.umask(0o077)
    try:
        with mock.patch.object(Path, "chmod", side_effect=PermissionError):
            make_directory(tmp_path / "daily" / "monday")
    finally:
        assert os.umask(umask) == 0o077
    assert mode_of(tmp_path / "daily" / "monday") == 0o2750


def test_only_a_new_choice_creates_the_folder_of_the_archive(tmp_path):
    tmp_path.chmod(0o755)
    archive = Archive(location=str(tmp_path))
    prepare_archive(archive, archive, is_chosen=True)
    prepare_archive(archive, None, is_chosen=False)
    assert not list(tmp_path.iterdir())
    prepare_archive(archive, None, is_chosen=True)
    assert mode_of(tmp_path / "archive") == 0o750


def test_admin_service_closes_existing_backups_and_nothing_else(tmp_path):
    archive = MadeArchive(tmp_path / "archive", [MadeTable("orders", "t10009")])
    archive.save(1_000, 2_000).rename(tmp_path / "monday")
    archive.save(3_000, 4_000)
    (tmp_path / "notes").mkdir()
    folders = [tmp_path / name for name in ("archive", "monday", "notes", ".")]
    for folder in folders:
        folder.chmod(0o755)
    BackupFolder(tmp_path, SYSTEM_CLOCK).look()
    assert [mode_of(folder) for folder in folders] == [0o750, 0o750, 0o755, 0o755]
