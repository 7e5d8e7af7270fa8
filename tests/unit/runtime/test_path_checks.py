"""An I/O error is never taken for a missing file."""

import errno
import os
from pathlib import Path
from unittest import mock

import pytest
from flotta import local_cluster
from flotta.bulk.atomic_files import atomic_file
from flotta.command_line import config
from flotta_runtime import path_checks

CHECKS = (path_checks.exists, path_checks.is_dir, path_checks.is_file)


def answers(path):
    return [check(path) for check in CHECKS]


def test_files_folders_and_missing_paths(tmp_path):
    (tmp_path / "file").touch()
    (tmp_path / "loop").symlink_to("loop")
    assert answers(tmp_path) == [True, True, False]
    assert answers(tmp_path / "file") == [True, False, True]
    for name in ("missing", "file/inside", "loop", "nul\0"):
        assert answers(tmp_path / name) == [False, False, False]


@pytest.mark.parametrize("number", [errno.EACCES, errno.EIO, errno.ESTALE])
@pytest.mark.parametrize("check", CHECKS)
def test_other_errors_are_raised(tmp_path, check, number):
    error = OSError(number, os.strerror(number))
    with mock.patch.object(Path, "stat", side_effect=error), pytest.raises(OSError, match=error.strerror):
        check(tmp_path)


def test_link_is_not_followed_by_is_symlink(tmp_path):
    (tmp_path / "link").symlink_to("missing")
    assert [path_checks.is_symlink(tmp_path / name) for name in ("link", "missing", ".")] == [True, False, False]


def test_unreadable_files_of_the_command_line_are_not_missing(tmp_path):
    with mock.patch.object(Path, "stat", side_effect=OSError(errno.EIO, "I/O error")):
        with pytest.raises(config.EndpointError, match=r"config\.toml cannot be read: I/O error"):
            config.load(None, {"XDG_CONFIG_HOME": str(tmp_path)})
        with pytest.raises(local_cluster.LocalClusterError, match="cannot be read: I/O error"):
            local_cluster.look(tmp_path)
        assert "I/O error" in local_cluster.no_cluster(tmp_path, "its cluster is stopped", "--gateway")
        with pytest.raises(OSError, match="I/O error"), atomic_file(tmp_path / "rows.csv"):
            pass
