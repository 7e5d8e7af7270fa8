"""The journal of a load: a small file that records its progress."""

from __future__ import annotations

import json
from contextlib import suppress
from dataclasses import fields
from pathlib import Path
from typing import Any

from flotta_runtime import path_checks
from flotta_runtime.config.texts import read_limited

from flotta.bulk.atomic_files import atomic_file
from flotta.bulk.plan import LoadCheckpoint, Round, SentBatch

_FORMAT = 2


class UnusableJournal(Exception):
    """The journal of a load cannot be used. The message says why, and what to do."""


class Journal:
    """The small file that records a load's progress.

    With `path` None nothing is written, and an interrupted load cannot be continued.
    """

    def __init__(self, path: Path | None) -> None:
        self.path = path

    @property
    def advice(self) -> str:
        return f"remove {self.path} to load from the beginning"

    def of_another_table(self) -> UnusableJournal:
        problem = "this load was started into another table, or one that has been dropped"
        return UnusableJournal(f"{problem}; {self.advice}, or pass --state FILE to keep the two loads apart")

    def read(self) -> LoadCheckpoint | None:
        """How far an earlier load has come. None: there is no journal of one."""
        if self.path is None:
            return None
        try:
            content = json.loads(read_limited(self.path))
            if content.pop("format") != _FORMAT:
                problem = f"{self.path} was written by another release of Flotta"
                raise UnusableJournal(f"{problem}; finish the load with that release, or {self.advice}")
            if sent := content["round"]:
                content["round"] = Round(**(sent | {"batch": SentBatch(**sent["batch"])}))
            return LoadCheckpoint(**content)
        except FileNotFoundError:
            return None
        except (OSError, ValueError, TypeError, KeyError, AttributeError, RecursionError) as error:
            wrong = f"{self.path} is not a valid progress file: {error}"
            raise UnusableJournal(f"{wrong}; name a new file with --state FILE") from error

    def write(self, reached: LoadCheckpoint) -> None:
        """The journal is on disk when this returns."""
        if self.path is None:
            return
        content = {"format": _FORMAT, **_fields_of(reached)}
        try:
            with atomic_file(self.path) as file:
                file.write(json.dumps(content, default=_fields_of, separators=(",", ":")).encode("utf-8"))
        except OSError as error:
            wrong = f"{self.path} cannot be written: {error.strerror}"
            advice = "choose another path"
            with suppress(OSError):  # the same cause, which is reported
                if path_checks.exists(self.path):
                    advice = "move it elsewhere and pass the new path"
            raise UnusableJournal(f"{wrong}; {advice} with --state FILE") from error

    def remove(self) -> None:
        if self.path is not None:
            self.path.unlink(missing_ok=True)


def _fields_of(record: LoadCheckpoint | Round | SentBatch) -> dict[str, Any]:
    """Unlike `asdict`, it does not copy the items of lists one by one."""
    return {field.name: getattr(record, field.name) for field in fields(record)}
