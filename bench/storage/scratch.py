"""Temporary directories on the disk that the user wants measured."""

from __future__ import annotations

import contextlib
import tempfile
from collections.abc import Iterator
from pathlib import Path


@contextlib.contextmanager
def scratch_directory(parent: Path) -> Iterator[Path]:
    """A new directory in `parent`, deleted at the end. Other files in `parent` are not touched."""
    parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="flotta-bench-", dir=parent) as name:
        yield Path(name).resolve()
