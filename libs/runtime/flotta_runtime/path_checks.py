"""Checks of paths that raise if the answer is unknown, as on a failing disk or without permission.

Use these instead of `Path.exists`, `os.path.exists` and their siblings. Those of `os.path` return False for every
OSError, and so do those of `Path` since Python 3.14. A caller would then take a directory with data for an empty one.
Everything here follows links, and blocks.
"""

from __future__ import annotations

import errno
import stat
from pathlib import Path
from typing import Final

_LEADS_TO_NO_FILE: Final = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)


def exists(path: Path) -> bool:
    return _mode(path) is not None


def is_dir(path: Path) -> bool:
    mode = _mode(path)
    return mode is not None and stat.S_ISDIR(mode)


def is_file(path: Path) -> bool:
    mode = _mode(path)
    return mode is not None and stat.S_ISREG(mode)


def _mode(path: Path) -> int | None:
    """None if there is no such file."""
    try:
        return path.stat().st_mode
    except ValueError:  # no file can have this name
        return None
    except OSError as error:
        if error.errno in _LEADS_TO_NO_FILE:
            return None
        raise
