"""A Celery application with one trivial task, and its worker: python -m bench.queues.celery_tasks BROKER FILE.

Both brokers get Celery's defaults, without a result backend. Each task appends one byte to the file.
"""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from celery import Celery

from bench.harness.machine import cpu_s
from bench.harness.systems import Target, processes
from bench.queues.workloads import DRAIN_S_MAX, Round, Stopwatch

POOL = ("--pool", "prefork", "--concurrency", "2")


def make_app(broker: str) -> Celery:
    app = Celery(broker=broker, set_as_current=False)
    if broker.startswith("flotta"):
        app.conf.broker_transport = "flotta.contrib.kombu:Transport"
    return app


class CeleryLoad:
    def __init__(self, target: Target, app: Celery, done: Path, worker_pid: int) -> None:
        self._target, self._app, self._done, self._worker_pid = target, app, done, worker_pid

    async def measure(self, seconds: float) -> Round:
        """Send tasks one by one for `seconds`. The round lasts until the worker has run them all."""
        before, sent = self._done.stat().st_size, 0
        watch = Stopwatch(self._target, lambda: time.process_time() + cpu_s(self._worker_pid))
        while watch.seconds() < seconds:
            self._app.send_task("count", ["x" * 100])
            sent += 1
        while (ran := self._done.stat().st_size - before) != sent:
            if ran > sent or watch.seconds() > seconds + DRAIN_S_MAX:
                log = self._done.with_name("worker.log").read_text()[-2000:]
                raise SystemExit(f"error: Celery on {self._target.name} ran {ran} of {sent} tasks: {log}")
            await asyncio.sleep(0.005)
        return watch.stop(sent)


@contextmanager
def celery_load(target: Target, broker: str, folder: Path) -> Iterator[CeleryLoad]:
    folder.mkdir()
    (done := folder / "done").touch()
    command = [sys.executable, "-m", __name__, broker, str(done)]
    with processes(folder, {"worker": command}) as pids, make_app(broker) as app:
        yield CeleryLoad(target, app, done, pids["worker"])


def _run_worker(broker: str, path: str) -> None:
    with open(path, "ab", buffering=0) as done:

        def count(text: str) -> None:
            done.write(b".")

        app = make_app(broker)
        app.task(count, name="count")
        app.worker_main(["worker", *POOL])


if __name__ == "__main__":
    _run_worker(*sys.argv[1:])
