"""Lets a command clean up when it is terminated, or when its terminal is closed."""

from __future__ import annotations

import signal
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import NoReturn


@contextmanager
def ended_by_signals() -> Iterator[None]:
    """SIGTERM and SIGHUP raise SystemExit. Signals that this process ignores, as after `nohup`, stay ignored."""
    if sys.platform == "win32" or threading.current_thread() is not threading.main_thread():
        yield
        return

    before = {number: signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGHUP)}
    handled = [number for number, handler in before.items() if handler is not signal.SIG_IGN]

    def end(number: int, _: object) -> NoReturn:
        # A shell repeats the SIGHUP of its terminal, which must not interrupt the cleanup.
        for handled_signal in handled:
            signal.signal(handled_signal, signal.SIG_IGN)
        raise SystemExit(128 + number)

    for number in handled:
        signal.signal(number, end)
    try:
        yield
    finally:
        for number in handled:
            signal.signal(number, before[number])
