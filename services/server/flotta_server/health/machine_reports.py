"""Publishes a machine's notices: to the coordinators, and in a file for the command line, which needs them most when
no coordinator answers. Both are best effort, and neither waits for the other.

Invariant: the file outlasts the server only if that did not stop its services, or stopped them after an error.
"""

from __future__ import annotations

import asyncio
import json
import math
import os
import time
from collections.abc import Awaitable, Callable, Iterable, Sequence
from pathlib import Path
from typing import Final
from uuid import uuid4

from flotta_cluster.health.kinds import SERVER_DOWN, is_problem
from flotta_proto.flotta.gateways_pb2 import ProcessReport
from flotta_proto.kvdb.coordinator_pb2 import NodeNotice
from flotta_runtime import path_checks
from flotta_runtime.beats import next_beat
from flotta_runtime.logging import get_logger
from flotta_runtime.notice_limits import fit_notices
from flotta_runtime.threads import to_thread

from flotta_server.data_directory import write

POLL_S: Final = 1.0
REPEAT_S: Final = 5.0  # the coordinators forget a notice after 30 s
QUIET_REPEAT_S: Final = 60.0


class MachineReports:
    """The publisher of a machine's `notices`, which must not wait. `run()` is its only task."""

    def __init__(
        self,
        host: str,
        file: Path,
        notices: Callable[[], Iterable[NodeNotice]],
        send: Callable[[ProcessReport], Awaitable[None]],
    ) -> None:
        self._run = ProcessReport(
            role="machine", name=host, instance=host, run_id=uuid4().hex, stage=ProcessReport.RUNNING
        )
        self._file = file
        self._notices = notices
        self._send = send
        self._due_s = -math.inf

    def send_soon(self) -> None:
        """Asks for a report, which shows the coordinators from which IP address this machine connects."""
        self._due_s = -math.inf

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._keep_sending())
            tasks.create_task(self._keep_saving())

    async def _keep_sending(self) -> None:
        sent: list[NodeNotice] = []
        while True:
            notices = fit_notices(self._notices())
            if notices != sent or time.monotonic() >= self._due_s:
                self._due_s = time.monotonic() + (REPEAT_S if notices or sent else QUIET_REPEAT_S)
                report = ProcessReport(
                    notices=[notice for notice in notices if is_problem(notice.kind)],
                    advice=[notice for notice in notices if not is_problem(notice.kind)],
                )
                report.MergeFrom(self._run)
                await self._send(report)
                sent = notices
            await next_beat(POLL_S)

    async def _keep_saving(self) -> None:
        saved: list[NodeNotice] | None = None
        while True:
            notices = fit_notices(self._notices())
            if notices != saved and await to_thread(_save, self._file, notices):
                saved = notices
            await next_beat(POLL_S)


def save_failure(file: Path, reason: str) -> None:
    """Leaves the error that has ended the server for the command line, and blocks."""
    _save(file, [NodeNotice(kind=SERVER_DOWN, text=reason)])


def _save(file: Path, notices: Sequence[NodeNotice]) -> bool:
    """Writes the file, and blocks. False if the file cannot be written; it is then removed if possible,
    because it is outdated. The folder is never created, which would fill the mount point of a lost volume."""
    if not os.path.isdir(file.parent):  # `path_checks.is_dir` raises on a failing disk
        return False
    state = {"notices": [{"kind": notice.kind, "text": notice.text} for notice in notices]}
    try:
        write(file, json.dumps(state).encode())
    except OSError as failure:
        get_logger("server").debug("cannot save the state for `flotta status`", reason=str(failure))
        discard(file)
        return False
    return True


def discard(file: Path) -> None:
    try:
        if path_checks.exists(file):  # on a frozen file system, even the removal of a missing file blocks
            file.unlink(missing_ok=True)
    except OSError as error:
        get_logger("server").debug("cannot remove a file", path=str(file), reason=str(error))
