"""Imports the modules that `flotta worker` names, and selects their handlers."""

from __future__ import annotations

import os
import sys
import traceback
from importlib import import_module

from flotta._core.queues.handlers import REGISTERED, JobHandler
from flotta._workers.logs import set_up_logging
from flotta._workers.options import WorkerError


def load_handlers(modules: list[str], queue_names: list[str], *, quiet: bool) -> list[JobHandler]:
    """The handlers of `queue_names`, or all if that is empty."""
    if os.getcwd() not in sys.path:
        sys.path.insert(0, os.getcwd())
    for module in modules:
        _import(module)
    set_up_logging(quiet=quiet)
    if not REGISTERED:
        raise WorkerError(f"no handler in {', '.join(modules)}; decorate a function with @queue.handler()")
    known_names = {handler.queue.name for handler in REGISTERED}
    if unknown_names := set(queue_names) - known_names:
        raise WorkerError(f"queue {min(unknown_names)!r} has no handler; these do: {', '.join(sorted(known_names))}")
    by_queue: dict[tuple[str, str, str], JobHandler] = {}
    for handler in REGISTERED:
        queue = handler.queue
        if queue_names and queue.name not in queue_names:
            continue
        first = by_queue.setdefault((queue._calls.connections.addresses, queue.table, queue.name), handler)
        if first is not handler:
            raise WorkerError(f"queue {queue.name!r} has two handlers: {first.name} and {handler.name}")
    return [by_queue[place] for place in sorted(by_queue)]  # every process needs the same order


def _import(module: str) -> None:
    try:
        import_module(module)
    except (Exception, SystemExit) as error:
        if isinstance(error, ModuleNotFoundError) and f"{module}.".startswith(f"{error.name}."):
            advice = f"pass a name such as shop.jobs, of a module that is installed or in {os.getcwd()}"
            raise WorkerError(f"cannot import {module}: {error}; {advice}") from error
        raise WorkerError(f"cannot import {module}:\n{_traceback_in_module(error)}") from error


def _traceback_in_module(error: BaseException) -> str:
    trace = error.__traceback__
    while trace is not None and trace.tb_frame.f_code.co_name != "<module>":
        trace = trace.tb_next
    return "".join(traceback.format_exception(type(error), error, trace)).rstrip()
