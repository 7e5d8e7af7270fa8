"""Writes files that appear complete or not at all."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO

from flotta_runtime.system import sync_directory, sync_file

_REPLACE_PAUSES_S = (0.01, 0.04, 0.15, 0.3, 0.5, 1.0) if sys.platform == "win32" else ()


@contextmanager
def atomic_file(path: Path) -> Iterator[BinaryIO]:
    """The file to write within the block. Its name leads to the earlier content until the block has ended without an
    error. If the name is a link, the link stays."""
    path = path.resolve()
    beside = path.with_name(f"{path.name}.part")
    try:
        with beside.open("wb") as file:
            yield file
            file.flush()
            sync_file(file.fileno())
        _replace(beside, path)
    except BaseException:
        beside.unlink(missing_ok=True)
        raise
    if os.name != "nt":  # Windows cannot sync a directory
        sync_directory(path.parent)


def _replace(source: Path, target: Path) -> None:
    """Windows refuses while either file is open, and virus scanners briefly open each new file."""
    for pause_s in _REPLACE_PAUSES_S:
        with suppress(PermissionError):
            return os.replace(source, target)
        time.sleep(pause_s)
    return os.replace(source, target)
