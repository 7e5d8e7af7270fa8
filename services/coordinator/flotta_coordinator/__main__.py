"""`flotta-coordinator`, `python -m flotta_coordinator`."""

from __future__ import annotations

import sys

from flotta_runtime.process.program import server_parts


def main() -> None:
    """Run a coordinator until it receives a stop signal."""
    with server_parts("flotta-coordinator"):
        from flotta_runtime.process import run
        from flotta_runtime.process.loop_watchdog import watch_loop

        from flotta_coordinator.app import start
        from flotta_coordinator.settings import CoordinatorSettings
    sys.exit(run.main(CoordinatorSettings, start, watchdog=watch_loop))


if __name__ == "__main__":
    main()
