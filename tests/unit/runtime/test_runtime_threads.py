"""The thread pool that outlives the main thread."""

from __future__ import annotations

import threading

import pytest
from flotta_runtime.threads import ThreadPool, to_thread


def test_shutdown_waits_for_running_work_and_drops_the_rest() -> None:
    pool, begun, released = ThreadPool(1, "test"), threading.Event(), threading.Event()
    running = pool.submit(lambda: begun.set() or released.wait())
    queued = pool.submit(int)
    queued.add_done_callback(lambda _: released.set())
    begun.wait()
    pool.shutdown(cancel_futures=True)
    assert (running.result(0), queued.cancelled()) == (True, True)
    with pytest.raises(RuntimeError, match="shut down"):
        pool.submit(int)


async def test_work_runs_in_the_caller_if_no_thread_can_start(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(_: threading.Thread) -> None:
        raise RuntimeError("can't create new thread at interpreter shutdown")

    monkeypatch.setattr(threading.Thread, "start", refuse)
    assert await to_thread(int, "11", base=2) == 3
    with pytest.raises(ValueError, match="invalid literal"):
        await to_thread(int, "x")
