"""Restarting and stopping a child process."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import time

from flotta_server.service_process import ServiceProcess, watch_children


async def test_restarts_back_off_and_end_with_stop(monkeypatch):
    starts = []
    now_s = 0.0

    def spawn(exit_code):
        starts.append((now_s, exit_code))
        if len(starts) == 2:
            raise OSError("out of memory")
        process = subprocess.Popen(["sh", "-c", "exit 3"])
        process.wait()
        return process

    service = ServiceProcess("storage", spawn, stop_s=1)
    with monkeypatch.context() as patch:
        patch.setattr("time.monotonic", lambda: now_s)
        service.start()
    while now_s < 5:
        now_s += 0.25
        service.check(now_s)
    await service.stop()
    service.check(100)
    assert starts == [(0, None), (0.5, 3), (1, 3), (2.25, 3), (4.5, 3)]


async def test_exit_and_end_of_backoff_need_no_poll():
    restarted = asyncio.Event()
    checks = []

    def spawn(exit_code):
        if exit_code is not None:
            restarted.set()
        return subprocess.Popen(["cat"], stdin=subprocess.PIPE)

    def check():
        checks.append(service.pid)
        service.check(time.monotonic())

    service = ServiceProcess("storage", spawn, stop_s=30)
    service.start()
    async with asyncio.timeout(30), asyncio.TaskGroup() as tasks:
        watching = tasks.create_task(watch_children([service], check, poll_s=1e9))
        await asyncio.sleep(0)
        os.kill(checks[0], signal.SIGKILL)
        await restarted.wait()
        watching.cancel()
    await service.stop()
    assert len(checks) < 10


def test_service_that_ignores_sigterm_is_killed():
    with subprocess.Popen(["sh", "-c", "trap '' TERM; echo; exec sleep 60"], stdout=subprocess.PIPE) as process:
        process.stdout.readline()
        service = ServiceProcess("storage", lambda _: process, stop_s=0.05)
        service.start()
        asyncio.run(service.stop())
        assert process.wait(30) == -signal.SIGKILL
