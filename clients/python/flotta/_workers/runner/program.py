"""The main function of a runner's process.

Invariant: the application is imported in the main thread, before the SDK's clients, `threading`, `socket` and `ssl`. So
it can monkey-patch them and set signal handlers, as a script can.
"""

from __future__ import annotations

import io
import os
import pickle
import sys
from mmap import mmap
from typing import TYPE_CHECKING

from flotta._workers import process_trees
from flotta._workers.launch import Launch, PosixHandles, WindowsHandles
from flotta._workers.lease_deadlines import SIZE_BYTES, LeaseDeadlines
from flotta._workers.signals import catch_stop_signals

if TYPE_CHECKING:
    from socket import socket


def main() -> None:
    catch_stop_signals(lambda _: None)  # systemd and Windows' console signal every process; the supervisor decides
    launch: Launch = pickle.load(sys.stdin.buffer)
    sys.argv = launch.argv
    deadlines = _adopt(launch.handles)
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(line_buffering=True)  # a kill must not lose what earlier jobs have printed
    try:
        handlers = launch.options.load()
    except Exception as error:
        from flotta._workers.runner.job_runner import report_failed_load

        report_failed_load(_connect(launch.handles), error)
    else:
        from flotta._workers.runner.job_runner import JobRunner

        runner = JobRunner(handlers, launch.options, _connect(launch.handles), deadlines)
        runner.serve(on_disconnect=process_trees.kill_own_tree)


if sys.platform == "win32":

    def _adopt(handles: PosixHandles | WindowsHandles) -> LeaseDeadlines:
        assert isinstance(handles, WindowsHandles)
        return LeaseDeadlines(mmap(-1, SIZE_BYTES, handles.deadlines))

    def _connect(handles: PosixHandles | WindowsHandles) -> socket:
        from socket import fromshare

        assert isinstance(handles, WindowsHandles)
        return fromshare(handles.socket)

else:

    def _adopt(handles: PosixHandles | WindowsHandles) -> LeaseDeadlines:
        assert isinstance(handles, PosixHandles)
        for descriptor in handles:
            os.set_inheritable(descriptor, False)
        process_trees.die_with_supervisor(handles.lifeline)
        return LeaseDeadlines(mmap(handles.deadlines, SIZE_BYTES))

    def _connect(handles: PosixHandles | WindowsHandles) -> socket:
        from socket import socket

        assert isinstance(handles, PosixHandles)
        return socket(fileno=handles.socket)
