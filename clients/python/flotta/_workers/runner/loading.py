"""Imports the modules that `flotta worker` names, and selects their handlers.

The SDK is imported only after those modules, for the reason given in `program`.
"""

from __future__ import annotations

import os
import pickle
import sys
import traceback
from collections.abc import Callable
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING

from flotta_runtime import path_checks

from flotta._workers.options import LoadError

if TYPE_CHECKING:
    from flotta._core.queues.handlers import JobHandler


def load_handlers(modules: list[str], queue_names: list[str]) -> list[JobHandler]:
    """The handlers of `queue_names`, or all if that is empty."""
    if os.getcwd() not in sys.path:
        sys.path.insert(0, os.getcwd())
    for module in modules:
        _import(module)
    from flotta._core.queues.handlers import REGISTERED
    from flotta._workers.runner.descriptions import calls_of

    if not REGISTERED:
        raise LoadError(f"no handler in {', '.join(modules)}; decorate a function with @queue.handler()")
    known_names = {handler.queue.name for handler in REGISTERED}
    if unknown_names := set(queue_names) - known_names:
        raise LoadError(f"queue {min(unknown_names)!r} has no handler; these do: {', '.join(sorted(known_names))}")
    by_queue: dict[tuple[str, str, str], JobHandler] = {}
    for handler in REGISTERED:
        queue = handler.queue
        if queue_names and queue.name not in queue_names:
            continue
        first = by_queue.setdefault((calls_of(handler).connections.addresses, queue.table, queue.name), handler)
        if first is not handler:
            raise LoadError(f"queue {queue.name!r} has two handlers: {first.name} and {handler.name}")
    return [by_queue[place] for place in sorted(by_queue)]  # every process needs the same order


def after_main_script(load: Callable[[], list[JobHandler]]) -> Callable[[], list[JobHandler]]:
    """Returns a loader that first imports this process's script, as `multiprocessing` does. A `manage.py` may patch
    libraries or configure Django outside its `if __name__ == "__main__"`."""
    main = sys.modules["__main__"]
    script = getattr(main, "__file__", "")
    if main.__spec__ is not None or not path_checks.is_file(Path(script)):
        return load
    return partial(_load_after_script, script, pickle.dumps(load))


def _load_after_script(script: str, pickled_load: bytes) -> list[JobHandler]:
    """Unpickling imports modules, so it comes second."""
    import runpy  # late, because it imports `threading` in some versions of Python

    vars(sys.modules["__main__"]).update(runpy.run_path(script, run_name="__mp_main__"))
    load: Callable[[], list[JobHandler]] = pickle.loads(pickled_load)
    return load()


def _import(module: str) -> None:
    try:
        import_module(module)
    except (Exception, SystemExit) as error:
        if isinstance(error, ModuleNotFoundError) and f"{module}.".startswith(f"{error.name}."):
            advice = f"pass a name such as shop.jobs, of a module that is installed or in {os.getcwd()}"
            raise LoadError(f"cannot import {module}: {error}; {advice}") from error
        raise LoadError(f"cannot import {module}:\n{_traceback_in_module(error)}") from error


def _traceback_in_module(error: BaseException) -> str:
    """Omits the frames of the worker and of importlib."""
    report = traceback.TracebackException.from_exception(error)
    while report.stack and report.stack[0].name != "<module>":
        del report.stack[0]
    return "".join(report.format()).rstrip()
