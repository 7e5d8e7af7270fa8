"""`flotta worker`: runs the handlers of the application's queues."""

from __future__ import annotations

import math
from functools import partial
from typing import Annotated

from flotta_runtime.config.addresses import check_address

from flotta.command_line.declarations import Argument, Option
from flotta.command_line.support import Exit, duration_ms, explained, fail

ADDRESS_HINT = "see `flotta status`; the worker uses the address of the module's client, by default FLOTTA_URL"
REFUSED_HINT = "run the worker against a table that accepts writes; `flotta table list` shows each table's options"


def worker(
    modules: Annotated[list[str], Argument(metavar="MODULE...", help="Modules to import, such as shop.jobs.")],
    processes: Annotated[int, Option("--processes", metavar="N", help="Processes that run jobs.")] = 1,
    queues: Annotated[
        list[str] | None, Option("--queue", metavar="NAME", help="Serve only this queue. Repeat it for several.")
    ] = None,
    recycle_after: Annotated[
        int | None, Option("--recycle-after", metavar="JOBS", help="Replace a process after this many jobs.")
    ] = None,
    burst: Annotated[bool, Option("--burst", help="Exit once no job is ready.")] = False,
    quiet: Annotated[bool, Option("--quiet", help="Log only warnings and errors.")] = False,
    stop_timeout: Annotated[
        str | None,
        Option(
            "--stop-timeout", metavar="DURATION", help="Kill and release jobs that still run this long after SIGTERM."
        ),
    ] = None,
    health_address: Annotated[
        str | None, Option("--health-address", metavar="HOST:PORT", help="Serve /livez and /readyz over HTTP.")
    ] = None,
) -> None:
    """Run the jobs of queues.

    Imports the modules, and runs every function that has `@queue.handler()`. It connects with the modules' own clients.
    SIGTERM or Ctrl-C lets running jobs finish; a second signal stops them, and the exit code is then 1.

    Examples:
        flotta worker shop.jobs --processes 4
        flotta worker shop.jobs --queue mail --burst
    """
    from flotta._workers.logs import LOG  # `flotta --help` needs none of these
    from flotta._workers.options import PROCESSES_MAX, LoadError, WorkerError, WorkerOptions
    from flotta._workers.runner.loading import load_handlers
    from flotta._workers.supervisor.main_loop import run_worker

    if not 1 <= processes <= PROCESSES_MAX:
        fail(f"--processes is {processes}; it must be from 1 to {PROCESSES_MAX}", Exit.USAGE)
    if recycle_after is not None and recycle_after < 1:
        fail(f"--recycle-after is {recycle_after}; it must be at least 1", Exit.USAGE)
    if health_address is not None:
        try:
            check_address(health_address)
        except ValueError as error:
            fail(f"--health-address {error}", Exit.USAGE)
    options = WorkerOptions(
        partial(load_handlers, modules, queues or []),
        processes,
        recycle_after=recycle_after,
        burst=burst,
        stop_timeout_s=math.inf if stop_timeout is None else duration_ms(stop_timeout, "--stop-timeout") / 1000,
        health_address=health_address or "",
        quiet=quiet,
    )
    try:
        with explained(ADDRESS_HINT, condition_hint=REFUSED_HINT, in_parts=True):
            is_graceful = run_worker(options, lambda names: LOG.info("serving %s", ", ".join(names)))
    except LoadError as error:
        fail(str(error), Exit.USAGE)
    except WorkerError as error:
        fail(str(error), Exit.FAILED)
    if not is_graceful:
        raise SystemExit(1)
