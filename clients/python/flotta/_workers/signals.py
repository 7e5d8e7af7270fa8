"""The signals that stop a worker."""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager

if sys.platform == "win32":
    STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGBREAK)
else:
    STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM)


@contextmanager
def on_stop_signals(callback: Callable[[], object]) -> Iterator[None]:
    """Call `callback` for each signal. A job's child processes get the usual behaviour, so it can stop them."""

    def restore() -> None:
        while previous:
            signal.signal(*previous.pop())

    previous = [(number, signal.signal(number, lambda *_: callback())) for number in STOP_SIGNALS]
    if sys.platform != "win32":
        os.register_at_fork(after_in_child=restore)
    try:
        yield
    finally:
        restore()
