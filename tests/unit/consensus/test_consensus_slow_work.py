"""Slow work on bad disks: a slow or full disk is waited for, a failing one ends the process."""

from __future__ import annotations

import errno
import threading
from collections.abc import Callable
from contextlib import nullcontext
from types import SimpleNamespace
from typing import Any

import pytest
from flotta_consensus import slow_work
from flotta_consensus.api import NoFailpoints, StateCorrupt
from flotta_consensus.core.effects import BuildSnapshot, Effects, HostEvent
from flotta_consensus.slow_work import SlowWork


class FailingFiles:
    def __init__(self, number: int) -> None:
        self.number = number

    def build(self, group: int, source: Any) -> Any:
        raise OSError(self.number, "the disk said no")


class SlowFiles:
    """A snapshot finishes only after three progress reports."""

    def __init__(self) -> None:
        self.progress_reports = threading.Semaphore(0)

    def build(self, group: int, source: Any) -> Any:
        assert all(self.progress_reports.acquire(timeout=30) for _ in range(3))
        return "manifest"


def jobs_on(files: Any, progress_reports: list[HostEvent], **driven: Callable[..., Any]) -> SlowWork:
    driver = SimpleNamespace(**driven)
    opened: Any = SimpleNamespace(host=None, driver=driver, files=files)
    transport: Any = None
    return SlowWork(opened, transport, NoFailpoints(), progress_reports.append)


def one_build() -> Effects:
    source: Any = None
    effects = Effects()
    effects.builds.append(BuildSnapshot(7, 11, source))
    return effects


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EDQUOT])
async def test_full_disk_is_reported_and_retried(number: int) -> None:
    failed: list[int] = []
    events: list[HostEvent] = []
    for job in jobs_on(FailingFiles(number), events, snapshot_build_failed=failed.append).start(one_build()):
        await job
    assert failed == [7]
    assert [event.name for event in events] == ["snapshot_build_failed"]


async def test_failing_disk_is_fatal() -> None:
    """Only a full disk is worth another attempt: after an I/O error the snapshot would fail for ever."""
    failed: list[int] = []
    with pytest.raises(OSError, match="the disk said no"):
        for job in jobs_on(FailingFiles(errno.EIO), [], snapshot_build_failed=failed.append).start(one_build()):
            await job
    assert failed == []


@pytest.mark.parametrize("renews", [False, True])
async def test_corrupt_rows_are_fatal_unless_the_replica_is_renewed(renews: bool) -> None:
    class CorruptState:
        def build(self, group: int, source: Any) -> Any:
            raise StateCorrupt(errno.EIO, "a bad block")

    failed: list[int] = []
    events: list[HostEvent] = []
    (job,) = jobs_on(CorruptState(), events, snapshot_build_failed=failed.append, renews=renews).start(one_build())
    with nullcontext() if renews else pytest.raises(StateCorrupt):
        await job
    assert (failed, len(events)) == (([7], 1) if renews else ([], 0))


async def test_slow_snapshot_build_reports_progress(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(slow_work, "BUILD_PROGRESS_SECONDS", 0.001)
    files, built = SlowFiles(), []

    def progress(group: int) -> None:
        assert group == 7
        files.progress_reports.release()

    driven = {"snapshot_build_progress": progress, "snapshot_built": lambda group, made: built.append((group, made))}
    for job in jobs_on(files, [], **driven).start(one_build()):
        await job
    assert built == [(7, "manifest")]
