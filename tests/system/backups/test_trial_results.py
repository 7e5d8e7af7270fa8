"""The admin service's user can read the result of a test restore that root ran."""

import errno
import os

import pytest
from flotta_backup.trials import Trial, path_of, read, remember

pytestmark = pytest.mark.system
SERVICE = 65534
TRIAL = Trial("", 5, 9)


@pytest.fixture
def backup(tmp_path):
    folder = tmp_path / "backups"
    folder.mkdir(mode=0o700)
    os.chown(folder, SERVICE, SERVICE)
    return folder / "monday"


@pytest.mark.parametrize(("owner", "folder_mode", "file_mode"), [(SERVICE, 0o700, 0o600), (0, 0o770, 0o660)])
def test_result_gets_the_owner_and_group_of_its_folder(backup, owner, folder_mode, file_mode):
    os.chown(backup.parent, owner, SERVICE)
    backup.parent.chmod(folder_mode)
    assert remember(backup, TRIAL)
    status = path_of(backup).stat()
    assert (status.st_uid, status.st_gid, status.st_mode & 0o777) == (owner, SERVICE, file_mode)


def test_leftover_link_is_replaced_and_its_target_is_untouched(backup, tmp_path):
    target = tmp_path / "notes"
    target.write_text("kept")
    backup.with_name("monday.tried.partial").symlink_to(target)
    remember(backup, TRIAL)
    assert (target.read_text(), target.stat().st_uid, read(backup)) == ("kept", 0, TRIAL)


def test_result_that_cannot_be_handed_over_is_written_and_reported(backup, monkeypatch):
    def refuse(*_):
        raise PermissionError(errno.EPERM, os.strerror(errno.EPERM))

    monkeypatch.setattr(os, "fchown", refuse)
    assert not remember(backup, TRIAL)
    assert read(backup) == TRIAL
