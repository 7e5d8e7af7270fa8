"""Exits or restarts the process immediately when continuing could do harm.

No cleanup runs: data that must survive is on disk already, and data in memory can no longer be trusted.
"""

from __future__ import annotations

import os
import sys
import time
import traceback
from collections.abc import Callable
from typing import NoReturn

from flotta_runtime.logging import drain_stderr, get_logger

EXIT_INVARIANT = 70

_RESTARTED_AT = "FLOTTA_BEGUN_ANEW"
_AGAIN_S = 10  # a failure that returns sooner is not cured by restarts

OnFatal = Callable[[BaseException], object]

exit_hooks: list[OnFatal] = []
"""Get the reason before the process exits or restarts. Each must return within a fraction of a second."""


def end_process(reason: BaseException) -> NoReturn:
    """Logs `reason` with its traceback and exits with code 70."""
    try:
        get_logger("fatal").critical(
            "the process is exiting: " + (str(reason) or type(reason).__name__),
            exception="".join(traceback.format_exception(reason)),
        )
        run_hooks(reason)
        drain_stderr()
    finally:
        os._exit(EXIT_INVARIANT)


def restart_process(reason: BaseException) -> NoReturn:
    """Runs the program of this process again from its beginning, under the same process id. Ends the process instead if
    the last restart was less than `_AGAIN_S` ago."""
    now_s = int(time.time())
    if abs(now_s - int(os.environ.get(_RESTARTED_AT, "0"))) < _AGAIN_S:
        end_process(reason)
    try:
        get_logger("fatal").critical("the process is restarting: " + (str(reason) or type(reason).__name__))
        run_hooks(reason)
        drain_stderr()
        os.environ[_RESTARTED_AT] = str(now_s)
        os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:]])
    finally:
        os._exit(EXIT_INVARIANT)


def exit_at_once(code: int, reason: BaseException) -> NoReturn:
    """For a reason that has been logged already."""
    try:
        run_hooks(reason)
        drain_stderr()
    finally:
        os._exit(code)


def run_hooks(reason: BaseException) -> None:
    for hook in exit_hooks:
        hook(reason)
