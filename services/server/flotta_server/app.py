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
from flotta_runtime import path_checks
from flotta_runtime.errors import StartupError
from flotta_runtime.logging import buffer_stderr, configure
from flotta_runtime.threads import to_thread

from flotta_server import held_upgrade, local_checks, messages
from flotta_server.archive_folder import archive_in_use, prepare_archive
from flotta_server.data_directory import DataDirectory, write
from flotta_server.first_start import claim_directory
from flotta_server.health.failure_reports import report_failure
from flotta_server.health.machine_reports import save_failure
from flotta_server.host_names import warn_about
from flotta_server.move import move
from flotta_server.options import Options, updated_machine
from flotta_server.records import Keyring, Machine
from flotta_server.service_settings import SERVICES, ServiceSettings
from flotta_server.start_reports import failure_reason
from flotta_server.supervisor import Supervisor

SETUP_SERVICES: Final = ("coordinator", "storage")


async def main(options: Options) -> None:
    """Runs until a signal, or until the machine is retired. Further signals do not disturb the ordered stop."""
    os.umask(0o077)
    buffer_stderr()
    configure(options.log_format or "auto", options.log_level or "info")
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
    """Sets the machine up if needed, and runs it. Closing `cleanup` stops the services, and then unlocks the
    directory."""
    directory = DataDirectory(options.data)
    if not (options.init or options.join):
        directory.require_machine()
    make_directory(directory.root)
    directory.require_owner()
    cleanup.enter_context(directory.locked())
    is_ordinary_start = path_checks.exists(directory.machine) and not (options.setup_only or options.moved)
    services = await cleanup.enter_async_context(AsyncExitStack())
    supervisor: Supervisor | None = None
    try:
        supervisor = await _prepare(directory, options, _with_log_flags(options, environ))
        if supervisor is not None:
            services.push_async_callback(supervisor.stop)
            await supervisor.run(setup_only=options.setup_only)
    except Exception as error:
        reason = failure_reason(error)
        informed: set[str] = set()
        if supervisor is not None:
            informed = supervisor.announce_failure(reason)
            await services.aclose()
            await to_thread(save_failure, directory.state, reason)
        if is_ordinary_start:
            await cleanup.aclose()
            await report_failure(directory, reason, informed)
        raise


async def _prepare(directory: DataDirectory, options: Options, environ: Mapping[str, str]) -> Supervisor | None:
    """The supervisor of the locked directory; None if the machine is retired."""
    used_archive = archive_in_use(directory)
    machine = await _machine_of(directory, options, environ)
    if machine.is_retired:
        if options.setup_only or options.init or options.join:
            raise StartupError(messages.retired(directory, machine))
        print(messages.retired(directory, machine))
        return None
    directory.require_sole_coordinator(machine)
    warn_about(machine.host)
    keyring = Keyring.read(directory.keyring)
    await held_upgrade.check_floor(directory, machine, keyring)
    if options.hold_upgrade:
        print(held_upgrade.hold(directory, machine), flush=True)
    own_ips = await local_checks.resolve(machine.host)
    await local_checks.require_own_host(machine, own_ips)
    settings = ServiceSettings(directory, directory.settings, environ, own_ips)
    loaded = local_checks.prepare_services(directory, settings, machine, keyring)
    if options.setup_only and (problem := await local_checks.s3_archive_problem(machine, loaded["admin"])):
        print_warning(f"{problem}. Correct that, and repeat this command")
    prepare_archive(machine.archive, used_archive, is_chosen=options.archive is not None)
    earlier_names = Machine.read(directory.machine).extra_names
    write(directory.machine, machine.encode())
    if change := messages.changed_names(earlier_names, machine.extra_names):
        print(change, flush=True)
    make_directory(directory.backups)
    return Supervisor(directory, machine, keyring, settings, loaded, environ)


async def _machine_of(directory: DataDirectory, options: Options, environ: Mapping[str, str]) -> Machine:
    """The machine with the changes that the flags ask for. Its file does not have them yet."""
    if not path_checks.exists(directory.machine):
        await claim_directory(directory, options, environ)
        return Machine.read(directory.machine)
    directory.refuse_older_copy()
    held_upgrade.refuse_newer_release(directory)
    directory.discard_staging()
    stored = Machine.read(directory.machine)
    if options.moved:
        return await move(directory, stored, options, environ)
    return updated_machine(stored, options, environ)


def _with_log_flags(options: Options, environ: Mapping[str, str]) -> dict[str, str]:
    """The environment with the log flags. A setup's services log only errors, so that they do not bury its result."""
    quiet = {f"FLOTTA_{service.upper()}_LOG_LEVEL": "error" for service in SETUP_SERVICES if options.setup_only}
    flags = {"LOG_LEVEL": options.log_level, "LOG_FORMAT": options.log_format}
    given = {
        f"FLOTTA_{service.upper()}_{name}": value for service in SERVICES for name, value in flags.items() if value
    }
    return {**quiet, **environ, **given}
