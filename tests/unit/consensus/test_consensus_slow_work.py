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
    """A snapshot is written once somebody has been told three times that it still is."""

    def __init__(self) -> None:
        self.told = threading.Semaphore(0)

    def build(self, group: int, source: Any) -> Any:
        assert all(self.told.acquire(timeout=30) for _ in range(3))
        return "manifest"


def jobs_on(files: Any, told: list[HostEvent], **driven: Callable[..., Any]) -> SlowWork:
    driver = SimpleNamespace(**driven)
    opened: Any = SimpleNamespace(host=None, driver=driver, files=files)
    transport: Any = None
    return SlowWork(opened, transport, NoFailpoints(), told.append)


def one_build() -> Effects:
    source: Any = None
    effects = Effects()
    effects.builds.append(BuildSnapshot(7, 11, source))
    return effects


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EDQUOT])
async def test_a_full_disk_is_told_and_tried_again(number: int) -> None:
    failed: list[int] = []
    events: list[HostEvent] = []
    for job in jobs_on(FailingFiles(number), events, snapshot_build_failed=failed.append).start(one_build()):
        await job
    assert failed == [7]
    assert [event.name for event in events] == ["snapshot_build_failed"]


async def test_a_failing_disk_ends_the_process() -> None:
    """Only a full disk is worth another attempt: after an I/O error the snapshot would fail for ever."""
    failed: list[int] = []
    with pytest.raises(OSError, match="the disk said no"):
        for job in jobs_on(FailingFiles(errno.EIO), [], snapshot_build_failed=failed.append).start(one_build()):
            await job
    assert failed == []


@pytest.mark.parametrize("renews", [False, True])
async def test_damaged_rows_end_a_process_unless_their_replica_is_made_anew(renews: bool) -> None:
    class Damaged:
        def build(self, group: int, source: Any) -> Any:
            raise StateCorrupt(errno.EIO, "a bad block")

    failed: list[int] = []
    events: list[HostEvent] = []
    (job,) = jobs_on(Damaged(), events, snapshot_build_failed=failed.append, renews=renews).start(one_build())
    with nullcontext() if renews else pytest.raises(StateCorrupt):
        await job
    assert (failed, len(events)) == (([7], 1) if renews else ([], 0))


async def test_a_snapshot_that_takes_long_to_write_is_known_to_come_on(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(slow_work, "BUILD_PROGRESS_SECONDS", 0.001)
    files, built = SlowFiles(), []

    def progress(group: int) -> None:
        assert group == 7
        files.told.release()

    driven = {"snapshot_build_progress": progress, "snapshot_built": lambda group, made: built.append((group, made))}
    for job in jobs_on(files, [], **driven).start(one_build()):
        await job
    assert built == [(7, "manifest")]
