"""Package versions. The sources of a release have its plain number. Any other sources add their hash, because pip
replaces a package only with another version.

Uses only the standard library, because it runs before anything is installed.
"""

from __future__ import annotations

import hashlib
import sys
from collections.abc import Iterable
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent))
from scripts.generate import native, sync_client

# `make release` writes these two.
RELEASE = "0.10.0"
RELEASE_HASHES = "f33b41ff 7e968593"
ROOT = Path(__file__).resolve().parent


def digest(paths: Iterable[Path], texts: Iterable[str] = ()) -> str:
    """A hash of names and contents that is the same in every checkout, even with Windows line endings."""
    result = hashlib.sha256()
    for name in sorted(path.relative_to(ROOT).as_posix() for path in paths):
        content = (ROOT / name).read_bytes().replace(b"\r\n", b"\n")
        result.update(f"{name}\0{len(content)}\0".encode() + content)
    for text in texts:
        result.update(f"{text}\0".encode())
    return result.hexdigest()[:8]


def native_sources() -> list[Path]:
    folder = ROOT / "native"
    others = ("Cargo.toml", "Cargo.lock", "build.rs", "flotta_native.pyi", "pyproject.toml")
    return [*(folder / "src").rglob("[!.]*.rs"), *(folder / name for name in others)]


def generated_rust() -> dict[str, str]:
    """Texts by file name."""
    return native.generate(ROOT).texts


def native_digest() -> str:
    """Hashes the generated code instead of its inputs, so that most changes to those need no compilation."""
    return digest(native_sources(), generated_rust().values())


def all_sources() -> list[Path]:
    """Includes the native sources, because `flotta` requires their exact version. Leaves out generated files, so that a
    build does not change the version."""
    stubs = ROOT / "libs" / "proto" / "flotta_proto"
    blocking_client = set(sync_client.outputs(ROOT / "clients" / "python" / "flotta"))
    folders = ("libs", "services", "clients", "scripts/generate")
    paths = [path for folder in folders for path in (ROOT / folder).rglob("[!.]*.py")]
    paths = [path for path in paths if stubs not in path.parents and path not in blocking_client]
    paths += [path for name in ("templates", "static") for path in (ROOT / "services").rglob(f"{name}/[!.]*")]
    paths += [*(ROOT / "proto").rglob("*.proto"), ROOT / "pyproject.toml", ROOT / "hatch_build.py"]
    return [*paths, *native_sources()]


def _version_of(source_hash: str) -> str:
    return RELEASE if source_hash in RELEASE_HASHES.split() else f"{RELEASE}+s{source_hash}"


def version() -> str:
    return _version_of(digest(all_sources()))


def native_version() -> str:
    return _version_of(native_digest())


if __name__ == "__main__":
    print(version())  # noqa: T201
