"""The command `flotta dev`. It imports the services only when it runs, because a bare install lacks their packages."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Annotated

from flotta.command_line.declarations import Option
from flotta.command_line.support import Exit, fail
from flotta.local_cluster import DATA_DIR_DEFAULT, DATA_VARIABLE
from flotta_runtime.process.program import how_to_install, wrong_native
from flotta_runtime.process.startup_imports import without_collection

SETTINGS_OF_FLAGS = ("data_dir", "host", "gateway_port", "admin_port", "regatta_port", "shards", "log_level")
"""The command has flags for these settings, and always sets them: variables such as FLOTTA_DEV_SHARDS change nothing.
`values` in `dev` has the same order."""


def dev(
    data: Annotated[
        Path,
        Option("--data", metavar="DIR", envvar=DATA_VARIABLE, help="Data directory; created if it does not exist."),
    ] = Path(DATA_DIR_DEFAULT),
    host: Annotated[
        str,
        Option(
            "--host",
            metavar="IP",
            help="Address to listen on. 0.0.0.0, as in a container, opens all data to the network.",
        ),
    ] = "127.0.0.1",
    gateway_port: Annotated[
        int,
        Option("--gateway-port", min=0, max=65535, metavar="PORT", help="Port of the gateway; 0 picks a free one."),
    ] = 7000,
    admin_port: Annotated[
        int,
        Option(
            "--admin-port", min=0, max=65535, metavar="PORT", help="Port of the HTTP admin API; 0 picks a free one."
        ),
    ] = 8089,
    regatta_port: Annotated[
        int,
        Option(
            "--regatta-port",
            min=0,
            max=65535,
            metavar="PORT",
            help="Port for Armada and Regatta clients; 0 picks a free one.",
        ),
    ] = 8443,
    shards: Annotated[
        int,
        Option("--shards", min=1, max=1024, metavar="N", help="Number of shards (1 to 1024) for a new data directory."),
    ] = 8,
    verbose: Annotated[bool, Option("--verbose", "-v", help="Log service activity.")] = False,
) -> None:
    """Run a local development cluster.

    Runs all services in one process until Ctrl-C. Requires the server packages.

    Examples:
        flotta dev
        flotta dev --data /tmp/demo --shards 2
    """
    if reason := wrong_native():
        fail(f"`flotta dev` cannot start: {reason}", Exit.USAGE)
    try:
        with without_collection():
            from flotta_runtime.config.settings_load import flag
            from flotta_runtime.process import run

            from flotta_dev.app import start
            from flotta_dev.settings import DevSettings
    except ImportError as error:
        fail(f"`flotta dev` needs the server packages: {error}", Exit.USAGE, how_to_install("server"))
    ports = (str(gateway_port), str(admin_port), str(regatta_port))
    values = (str(data), host, *ports, str(shards), "info" if verbose else "warning")
    flags = zip(SETTINGS_OF_FLAGS, values, strict=True)
    sys.exit(run.main(DevSettings, start, [part for name, value in flags for part in (flag(name), value)]))
