"""Restarting and stopping a child process."""

from __future__ import annotations

import asyncio
import signal
import subprocess

from flotta_server.service_process import ServiceProcess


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


def test_service_that_ignores_sigterm_is_killed():
    with subprocess.Popen(["sh", "-c", "trap '' TERM; echo; exec sleep 60"], stdout=subprocess.PIPE) as process:
        process.stdout.readline()
        service = ServiceProcess("storage", lambda _: process, stop_s=0.05)
        service.start()
        asyncio.run(service.stop())
        assert process.wait(30) == -signal.SIGKILL
