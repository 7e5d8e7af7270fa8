"""Checks of paths that raise if the answer is unknown, as on a failing disk or without permission.

Use these instead of `Path.exists`, `os.path.exists` and their siblings. Those of `os.path` return False for every
OSError, and so do those of `Path` since Python 3.14. A caller would then take a directory with data for an empty one.
Everything here blocks, and all but `is_symlink` follow links. `scripts/lint/check_paths.py` enforces their use.
"""

from __future__ import annotations

import errno
import stat
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from pathlib import Path  # every SDK client imports this module, and few read a file

_LEADS_TO_NO_FILE: Final = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)


def exists(path: Path) -> bool:
    return _mode(path) is not None


def is_dir(path: Path) -> bool:
    mode = _mode(path)
    return mode is not None and stat.S_ISDIR(mode)


def is_file(path: Path) -> bool:
    mode = _mode(path)
    return mode is not None and stat.S_ISREG(mode)


def is_symlink(path: Path) -> bool:
    mode = _mode(path, follow_symlinks=False)
    return mode is not None and stat.S_ISLNK(mode)


def _mode(path: Path, *, follow_symlinks: bool = True) -> int | None:
    """None if there is no such file."""
    try:
        return (path.stat() if follow_symlinks else path.lstat()).st_mode
    except ValueError:  # no file can have this name
        return None
    except OSError as error:
        if error.errno in _LEADS_TO_NO_FILE:
            return None
        raise
