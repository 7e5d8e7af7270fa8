"""The signals that stop a worker."""

from __future__ import annotations

import os
import signal
import sys
from _thread import get_ident
from collections.abc import Callable, Iterable

FORCING_SIGNALS = [signal.SIGINT, signal.SIGTERM]  # a second one of these kills the running jobs
if sys.platform == "win32":
    FORCING_SIGNALS.append(signal.SIGBREAK)


def catch_stop_signals(callback: Callable[[int], object]) -> Callable[[], None]:
    """Call `callback` with the number of each signal, until the returned function is called. A job's child processes
    get the usual behaviour, so it can stop them."""

    def handle(number: int, _frame: object) -> None:
        callback(number)

    def restore() -> None:
        while previous:
            number, handler = previous.pop()
            if signal.getsignal(number) is handle:  # otherwise the application has set its own
                signal.signal(number, handler)

    numbers = list(FORCING_SIGNALS)
    if sys.platform != "win32" and signal.getsignal(signal.SIGHUP) is signal.SIG_DFL:  # `nohup` ignores it
        numbers.append(signal.SIGHUP)
    previous = [(number, signal.signal(number, handle)) for number in numbers]
    if sys.platform != "win32":
        os.register_at_fork(after_in_child=restore)
        _block_during_fork(numbers)
    return restore


if sys.platform != "win32":

    def _block_during_fork(numbers: list[signal.Signals]) -> None:
        """A child would lose a signal that arrives before its handlers are restored, and outlive a `terminate()`."""
        masks: dict[int, Iterable[int]] = {}  # by thread; a runner must not import `threading` yet

        def block() -> None:
            masks[get_ident()] = signal.pthread_sigmask(signal.SIG_BLOCK, numbers)

        def unblock() -> None:
            signal.pthread_sigmask(signal.SIG_SETMASK, masks.pop(get_ident()))

        os.register_at_fork(before=block, after_in_parent=unblock, after_in_child=unblock)
