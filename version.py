"""The release number: this file is its only source. `make build` writes it everywhere else.

Uses only the standard library, because it runs before anything is installed.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from pathlib import Path

RELEASE = "0.4.0"
ROOT = Path(__file__).resolve().parent


def digest(paths: Iterable[Path]) -> str:
    """The digest of names and contents, since every checkout changes the times of files."""
    found = hashlib.sha256()
    for path in sorted(paths):
        content = path.read_bytes()
        found.update(f"{path.relative_to(ROOT)}\0{len(content)}\0".encode() + content)
    return found.hexdigest()


def of_sources(paths: Iterable[Path]) -> str:
    """A version suffix that changes with the sources, because pip replaces a package only by another version."""
    return f"{RELEASE}+s{digest(paths)[:8]}"


def version() -> str:
    """The version of the Python packages."""
    generated = ROOT / "libs" / "proto" / "flotta_proto"
    found = [path for part in ("libs", "services", "clients") for path in (ROOT / part).rglob("*.py")]
    found = [path for path in found if generated not in path.parents]
    found += [path for name in ("templates", "static") for path in (ROOT / "services").rglob(f"{name}/*")]
    return of_sources([*found, *(ROOT / "proto").rglob("*.proto"), ROOT / "pyproject.toml"])
