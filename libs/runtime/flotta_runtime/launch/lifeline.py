"""Runs the module in its arguments, and has Linux kill it when the pipe on standard input closes.

The kernel sends the signal, so it also works if the parent is killed or the service hangs. The parent never writes to
the pipe.
"""

from __future__ import annotations

import fcntl
import os
import select
import signal
import sys


def main() -> None:
    if sys.platform == "linux":
        fcntl.fcntl(sys.stdin, fcntl.F_SETSIG, signal.SIGKILL)
        fcntl.fcntl(sys.stdin, fcntl.F_SETOWN, os.getpid())
        fcntl.fcntl(sys.stdin, fcntl.F_SETFL, os.O_ASYNC)
    already_closed, _, _ = select.select([sys.stdin], [], [], 0)
    if not already_closed:
        os.execv(sys.executable, [sys.executable, "-m", *sys.argv[1:]])


if __name__ == "__main__":
    main()
