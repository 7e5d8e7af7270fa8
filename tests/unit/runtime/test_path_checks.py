"""An I/O error is never taken for a missing file."""

import errno
import os
from pathlib import Path
from unittest import mock

import pytest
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
