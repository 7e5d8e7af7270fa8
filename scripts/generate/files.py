"""Writes generated files."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path


def write_changed(folder: Path, texts: Mapping[str, str]) -> None:
    """Writes only files that differ, and each in one step, because programs and type checkers may read them during a
    build."""
    for name, text in texts.items():
        target = folder / name
        if target.exists() and target.read_text("utf-8") == text:
            continue
        target.parent.mkdir(parents=True, exist_ok=True)
        written = target.with_name(f".{target.name}.{os.getpid()}")
        written.write_text(text, "utf-8")
        written.replace(target)
