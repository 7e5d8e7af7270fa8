"""The warning about backups that all users can read."""

import tempfile
from pathlib import Path

import pytest
from flotta_backup.format.folder_modes import openness_warning
from flotta_server.archive_folder import prepare_archive
from flotta_server.records import Archive


@pytest.fixture
def mount():
    """Not in pytest's own folder, which is private."""
    with tempfile.TemporaryDirectory(dir="/tmp") as parent:
        Path(parent).chmod(0o755)
        (Path(parent) / "mount").mkdir()
        yield Path(parent) / "mount"


@pytest.mark.parametrize(
    ("parent", "backups", "archive", "is_open"),
    [
        (0o755, 0o755, 0o700, True),
        (0o755, 0o711, 0o755, True),
        (0o755, 0o711, 0o750, False),
        (0o755, 0o750, 0o755, False),
        (0o700, 0o755, 0o755, False),
    ],
)
def test_warning_needs_a_readable_folder_that_others_reach(mount, parent, backups, archive, is_open):
    (mount / "archive").mkdir()
    for folder, mode in ((mount.parent, parent), (mount, backups), (mount / "archive", archive)):
        folder.chmod(mode)
    assert bool(openness_warning(mount, "archive")) == is_open


def test_setup_warns_and_only_a_new_choice_creates_the_folder(mount, capsys):
    mount.chmod(0o755)
    archive = Archive(location=str(mount))
    prepare_archive(archive, archive, is_chosen=True)
    assert not capsys.readouterr().err
    prepare_archive(archive, None, is_chosen=False)
    assert "o-rwx" in capsys.readouterr().err
    assert not list(mount.iterdir())
    prepare_archive(archive, None, is_chosen=True)
    assert (mount / "archive").stat().st_mode & 0o777 == 0o755
