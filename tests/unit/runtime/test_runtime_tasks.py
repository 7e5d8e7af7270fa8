"""Supervised tasks never fail silently or outlive their supervisor."""

from __future__ import annotations

import asyncio

import pytest
from flotta_runtime.errors import InvariantError
from flotta_runtime.process.tasks import Supervisor, TaskFailed


async def test_a_failing_critical_task_stops_the_others_and_is_named() -> None:
    supervisor = Supervisor("unit")
    await supervisor.start()
    cancelled = asyncio.Event()

    async def waits() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            cancelled.set()

    async def fails() -> None:
        await asyncio.sleep(0)
        raise ValueError("disk on fire")

    supervisor.spawn("waits", waits())
    supervisor.spawn("fails", fails())
    with pytest.raises(TaskFailed, match="task fails failed: ValueError: disk on fire") as caught:
        await supervisor.wait()
    assert isinstance(caught.value.__cause__, ValueError)
    assert cancelled.is_set()
    await supervisor.stop()
    assert supervisor.failure is caught.value


@pytest.mark.parametrize("has_failure", [False, True])
async def test_task_that_loses_its_cancellation_still_ends(has_failure, monkeypatch) -> None:
    monkeypatch.setattr("flotta_runtime.process.tasks.CANCEL_AGAIN_S", 0.01)
    supervisor = Supervisor("unit")
    await supervisor.start()
    running = asyncio.Event()

    async def fails_when_cancelled() -> None:
        try:
            running.set()
            await asyncio.Event().wait()
        finally:
            raise OSError("closed")

    async def survives_errors() -> None:
        with pytest.raises(ExceptionGroup):
            async with asyncio.TaskGroup() as group:
                group.create_task(fails_when_cancelled())
        await asyncio.Event().wait()

    async def fails() -> None:
        raise ValueError("disk on fire")

    task = supervisor.spawn("loop", survives_errors())
    await running.wait()
    if has_failure:
        supervisor.spawn("fails", fails())
        with pytest.raises(TaskFailed, match="disk on fire"):
            await supervisor.wait()
    await supervisor.stop()
    assert task.cancelled()


async def test_stop_cancels_everything_and_wait_returns() -> None:
    supervisor = Supervisor("unit")
    await supervisor.start()
    task = supervisor.spawn("waits", asyncio.Event().wait())
    never_started = supervisor.spawn("cancelled before its first step", asyncio.Event().wait())
    never_started.cancel()
    await asyncio.sleep(0)
    await supervisor.stop()
    await supervisor.wait()
    assert task.cancelled()
    with pytest.raises(RuntimeError, match="not running"):
        supervisor.spawn("late", asyncio.Event().wait())


async def test_a_task_that_is_not_critical_only_logs() -> None:
    supervisor = Supervisor("unit")
    await supervisor.start()

    async def fails() -> None:
        raise ValueError("minor")

    await supervisor.spawn("fails", fails(), critical=False)
    assert supervisor.failure is None
    await supervisor.stop()
    await supervisor.wait()


async def test_a_broken_invariant_reaches_the_fatal_handler() -> None:
    observed: list[BaseException] = []
    supervisor = Supervisor("unit", on_fatal=observed.append)
    await supervisor.start()

    async def broken() -> None:
        raise InvariantError("two leaders in one term")

    supervisor.spawn("broken", broken(), critical=False)
    with pytest.raises(TaskFailed, match="two leaders"):
        await supervisor.wait()
    assert [str(error) for error in observed] == ["two leaders in one term"]
