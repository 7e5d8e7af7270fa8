"""Trivial handlers for `flotta worker`. Each job appends one byte to the file BENCH_DONE."""

from __future__ import annotations

import os

from flotta import Client

_DONE = os.open(os.environ["BENCH_DONE"], os.O_WRONLY | os.O_APPEND)
queue = Client(timeout_ms=60_000).queue(os.environ["BENCH_QUEUE"], str)


@queue.handler(concurrency=int(os.environ["BENCH_CONCURRENCY"]))
async def count(job: object) -> None:
    os.write(_DONE, b".")
