"""`start.json`: the number of the newest start of a data directory, and the address of the last start that took part in
the cluster.

The number is on disk before peers remember it (`core/starts.py` says why).
"""

from __future__ import annotations

import json
import threading
import uuid
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from flotta_consensus.core.starts import STEP, Start, StartError, make_start
from flotta_consensus.durable_files import DISK, SmallFiles

START_FILE = "start.json"
_FORMAT = 1
_WHAT_TO_DO = (
    "make it readable, or recover the process from its peers as if its disk were lost (see "
    "docs/how-to/recover/replace-node.md or replace-coordinator.md); do not delete the file, because peers refuse a "
    "data directory that counts from 1 again"
)


class StartFile:
    """The file `start.json`, which records the start of this process.

    `former_address` is the address of the last start that was settled: an earlier one until `settle`, then this one.
    Any thread may call the methods.
    """

    def __init__(self, path: Path, now: Start, last: Start | None, files: SmallFiles = DISK) -> None:
        self._path = path
        self._files = files
        self._last = last  # from the file as it was found
        self._writing = threading.Lock()
        self._is_withdrawn = False
        self.now = now
        self.follows_clean_stop = False
        self.former_address = last.address if last is not None else ""

    @classmethod
    def begin(
        cls, directory: Path, new_start_id: Callable[[], str] = lambda: uuid.uuid4().hex, files: SmallFiles = DISK
    ) -> StartFile:
        """A new start. It is stored by `listen_at`. StartError if the file cannot be read."""
        path = directory / START_FILE
        last, stopped = _read(path, files)
        number = last.number + STEP if last is not None else 1
        start = cls(path, Start(number, f"{number:016x}{new_start_id()}"), last, files)
        start.follows_clean_stop = stopped
        return start

    def listen_at(self, address: str) -> None:
        """Store the number of this start. From now on peers see it, with this address.

        A start that fails before this, for example because its port is taken, does not raise the number. Otherwise a
        copy that a service manager starts again and again would overtake the original."""
        self._write(self.now, self.former_address)
        self.now = replace(self.now, address=address)

    def settle(self) -> None:
        """Store the address of this start, which takes part in the cluster from now on."""
        if self.former_address != self.now.address:
            self._write(self.now, self.now.address)
            self.former_address = self.now.address

    def raise_number(self, above: int = 0) -> None:
        """Raise the number after some time, so that this state of the directory differs from older ones; or raise it
        above the number of another start, which must end. Blocks for one fsync."""
        raised = replace(self.now, number=max(self.now.number, above) + 1)
        self._write(raised, self.former_address)
        self.now = raised

    def record_clean_stop(self) -> None:
        self._write(self.now, self.former_address, stopped=True)

    def withdraw(self) -> None:
        """Restore the file and never write it again, since peers refused this start as that of a copy. Otherwise a copy
        that is started again and again would overtake the original."""
        with self._writing, suppress(OSError):  # the process exits with the refusal, which says what to do
            self._is_withdrawn = True
            if self._last is None:
                self._files.delete(self._path)
            else:
                self._replace(self._last, self._last.address, stopped=self.follows_clean_stop)

    def _write(self, start: Start, address: str, *, stopped: bool = False) -> None:
        with self._writing:
            if not self._is_withdrawn:
                self._replace(start, address, stopped=stopped)

    def _replace(self, start: Start, address: str, *, stopped: bool) -> None:
        row = {"format": _FORMAT, "number": start.number, "start_id": start.start_id, "address": address}
        self._files.replace(self._path, json.dumps(row | {"stopped": True} if stopped else row, indent=1).encode())


def _read(path: Path, files: SmallFiles) -> tuple[Start | None, bool]:
    """The last start, and whether its process stopped cleanly."""
    try:
        row = json.loads(files.read(path))
        is_known = row["format"] == _FORMAT
        start = make_start(int(row["number"]), str(row["start_id"]), str(row["address"])) if is_known else None
    except FileNotFoundError:
        return None, False
    except (OSError, KeyError, TypeError, ValueError, RecursionError) as error:
        raise StartError(f"{path} cannot be read: {error!r}; {_WHAT_TO_DO}") from error
    if not is_known:
        raise StartError(f"{path} has a format that this release does not know: use the release that wrote it")
    return start, row.get("stopped") is True
