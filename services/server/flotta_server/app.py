"""The main program of `flotta server`: signals, logging, and the steps from a data directory to running services."""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import Mapping
from contextlib import AsyncExitStack
from typing import Final

from flotta.command_line.support import print_warning
from flotta_consensus.durable_files import make_directory
from flotta_runtime.errors import StartupError
from flotta_runtime.logging import buffer_stderr, configure

from flotta_server import local_checks, messages
from flotta_server.data_directory import DataDirectory, write
from flotta_server.first_start import claim_directory
from flotta_server.options import Options, updated_machine
from flotta_server.records import Keyring, Machine
from flotta_server.service_settings import ServiceSettings
from flotta_server.supervisor import Supervisor

QUIET_SERVICES: Final = {"FLOTTA_COORDINATOR_LOG_LEVEL": "error", "FLOTTA_STORAGE_LOG_LEVEL": "error"}
"""For `--setup-only`, whose result their logs would bury."""


async def main(options: Options) -> None:
    """Runs until a signal, or until the machine is retired. Further signals do not disturb the ordered stop."""
    os.umask(0o077)
    buffer_stderr()
    configure("auto", "info")
    async with AsyncExitStack() as cleanup:
        running = asyncio.create_task(run_machine(options, os.environ, cleanup), name="server")
        stop_signals = [signal.SIGTERM, signal.SIGINT]
        was_ignored = signal.signal(signal.SIGHUP, signal.SIG_IGN) == signal.SIG_IGN  # as under nohup
        if os.isatty(0) and not was_ignored:
            stop_signals.append(signal.SIGHUP)
        for number in stop_signals:
            asyncio.get_running_loop().add_signal_handler(number, running.cancel)
        await asyncio.wait([running])
        if not running.cancelled():
            running.result()
        elif options.setup_only:
            raise StartupError("the setup was interrupted: run the command again")


async def run_machine(options: Options, environ: Mapping[str, str], cleanup: AsyncExitStack) -> None:
    """Closing `cleanup` stops the services, and then unlocks the directory."""
    directory = DataDirectory(options.data)
    if not (options.init or options.join or directory.machine.exists()):
        raise StartupError(
            f"{directory.root} has no Flotta server. If it had one, check that its disk is mounted. Otherwise use "
            "--join FILE to add this machine to a cluster, or --init to create a new cluster"
        )
    make_directory(directory.root)
    directory.require_owner()
    cleanup.enter_context(directory.locked())
    if directory.machine.exists():
        directory.refuse_older_copy()
        directory.discard_staging()
        machine = updated_machine(Machine.read(directory.machine), options, environ)
    else:
        await claim_directory(directory, options, environ)
        machine = Machine.read(directory.machine)
    if machine.is_retired:
        if options.setup_only or options.init or options.join:
            raise StartupError(messages.retired(directory, machine))
        print(messages.retired(directory, machine))
        return
    directory.require_sole_coordinator(machine)
    keyring = Keyring.read(directory.keyring)
    if options.setup_only:
        environ = {**QUIET_SERVICES, **environ}
    settings = ServiceSettings(directory, directory.settings, environ, await local_checks.resolve(machine.host))
    loaded = local_checks.prepare_services(directory, settings, machine, keyring)
    if options.setup_only and (problem := await local_checks.s3_archive_problem(machine, loaded["admin"])):
        print_warning(f"{problem}. Correct that, and repeat this command")
    write(directory.machine, machine.encode())
    make_directory(directory.backups)
    supervisor = Supervisor(directory, machine, keyring, settings, loaded)
    cleanup.push_async_callback(supervisor.stop)
    await supervisor.run(setup_only=options.setup_only)
