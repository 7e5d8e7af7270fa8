"""`flotta-storage`, `python -m flotta_storage`."""

from __future__ import annotations

import sys

from flotta_runtime.process.program import server_parts


def main() -> None:
    with server_parts("flotta-storage"):
        from flotta_runtime.process import run
        from flotta_runtime.process.loop_watchdog import watch_loop

        from flotta_storage.app import start
        from flotta_storage.settings import StorageSettings
    sys.exit(run.main(StorageSettings, start, watchdog=watch_loop))


if __name__ == "__main__":
    main()
