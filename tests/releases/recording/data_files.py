"""The file with the stored data of one release, and its description. Works under every release."""

from __future__ import annotations

import json
import tarfile
from collections.abc import Iterable
from pathlib import Path
from typing import Any

FOLDER = Path(__file__).parents[1] / "data"
SUFFIX = ".tar.xz"
DESCRIPTION = "description.json"
"""Has an object for each folder of the recording: its ports, and what the release read from it or gave to clients."""
NOT_DATA = ("logs", "pids", "endpoints.json", "LOG", "LOG.old.*")

Row = list[str | int]


def recordings() -> list[Path]:
    return sorted(FOLDER.glob(f"*{SUFFIX}"))


def name_of(recording: Path) -> str:
    return recording.name.removesuffix(SUFFIX)


def rows_of(entries: Iterable[Any]) -> list[Row]:
    """Everything that is stored of each entry, in a form that JSON preserves."""
    return [
        [
            entry.key.hex(),
            entry.value.hex(),
            entry.version,
            entry.create_time_ms,
            entry.update_time_ms,
            entry.expire_time_ms,
        ]
        for entry in entries
    ]


def pack(folder: Path, description: dict[str, Any], recording: Path, private: Iterable[str]) -> None:
    """Raises ValueError, and writes nothing, if a file contains one of the `private` texts."""
    (folder / DESCRIPTION).write_text(json.dumps(description))
    paths = [path for path in sorted(folder.rglob("*")) if _is_data(path.relative_to(folder))]
    for text in private:
        if leaks := [path for path in paths if path.is_file() and text.encode() in path.read_bytes()]:
            raise ValueError(f"{leaks[0]} contains {text}")
    recording.parent.mkdir(exist_ok=True)
    with tarfile.open(recording, "x:xz") as archive:
        archive.add(folder / DESCRIPTION, DESCRIPTION)  # first, so that it is quick to read
        for path in paths:
            if path != folder / DESCRIPTION:
                archive.add(path, path.relative_to(folder), recursive=False)


def describe(recording: Path) -> dict[str, Any]:
    with tarfile.open(recording) as archive:
        return json.load(archive.extractfile(archive.next()))


def unpack(recording: Path, folder: Path, *parts: str) -> None:
    with tarfile.open(recording, "r|xz") as archive:
        for member in archive:
            if member.name.partition("/")[0] in parts:
                archive.extract(member, folder, filter="tar")  # keeps the modes, which the servers check
                (folder / member.name).chmod(member.mode)


def _is_data(path: Path) -> bool:
    return not any(Path(part).match(pattern) for part in path.parts for pattern in NOT_DATA)
