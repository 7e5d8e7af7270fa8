"""Gives the copied data directory of a cluster's only machine its new address, for `--moved`.

Names, secrets and the CA stay. A sole coordinator takes its address from its settings, and a storage node announces its
own, so only the machine file and the time of the last move change.

Invariant: the checks use a staging directory, so a refused move changes nothing.
"""

from __future__ import annotations

import asyncio
import shutil
import subprocess
import time
from collections.abc import Mapping, Sequence
from contextlib import aclosing
from typing import Final

from flotta.command_line.support import print_warning
from flotta_admin.settings import AdminSettings
from flotta_cluster.errors import ServiceError
from flotta_cluster.text_format import name_some
from flotta_consensus.durable_files import make_directory
from flotta_proto.flotta import machines_pb2
from flotta_runtime.config.addresses import join_address
from flotta_runtime.errors import StartupError
from flotta_runtime.launch.processes import start_service
from flotta_runtime.threads import to_thread
from tenacity import retry, retry_if_exception_type, wait_fixed

from flotta_server import local_checks
from flotta_server.cluster_client import ClusterClient
from flotta_server.data_directory import DataDirectory
from flotta_server.host_names import parse_host, parse_new_host
from flotta_server.options import Options, updated_machine
from flotta_server.records import Keyring, Machine, Ports
from flotta_server.service_settings import ServiceSettings
from flotta_server.stale_copies import why_stale

COORDINATOR_START_S: Final = 120.0
REPLACE_INSTEAD: Final = "join the new host with an empty directory, and retire the old one"


def at_new_address(machine: Machine, options: Options) -> Machine:
    if options.host is None:
        raise StartupError("--moved needs --host: the name at which others now reach this machine")
    if machine.cluster_id is None:
        raise StartupError(f"--moved: the setup of {options.data} never finished, so empty it, and use --init")
    if machine.is_retired:
        raise StartupError(f"--moved: {machine.host} was retired from its cluster")
    if not machine.has_sole_coordinator:
        raise StartupError(f"--moved is only for a cluster of one machine, and this one has several: {REPLACE_INSTEAD}")
    host = machine.host if parse_host(options.host) == machine.host else parse_new_host(options.host)
    ports = machine.ports if options.port is None else Ports.starting_at(options.port)
    changes = {"host": host, "ports": ports, "coordinators": (join_address(host, ports.coordinator),)}
    return machine.model_copy(update=changes)


async def check_move(directory: DataDirectory, before: Machine, moved: Machine, environ: Mapping[str, str]) -> str:
    """Checks that the machine can move. Returns why its data may be stale; empty if nothing shows that."""
    keyring = Keyring.read(directory.keyring)
    directory.require_sole_coordinator(before)
    own_ips = await local_checks.resolve(moved.host)
    make_directory(directory.staging)
    staging = DataDirectory(directory.staging)
    try:
        settings = ServiceSettings(staging, directory.settings, environ, own_ips)
        admin = local_checks.prepare_services(staging, settings, moved, keyring)["admin"]
        assert isinstance(admin, AdminSettings)
        await _require_stopped(staging, before, keyring)
        await local_checks.require_reachable(moved, moved.ports.coordinator, local_checks.connect)
        await to_thread(shutil.copytree, directory.coordinator, staging.coordinator)
        require_only_machine(moved, await _recorded_machines(staging, settings, moved, keyring))
        return await to_thread(why_stale, directory, before, moved, admin)
    finally:
        directory.discard_staging()


async def move(directory: DataDirectory, before: Machine, options: Options, environ: Mapping[str, str]) -> Machine:
    """Checks and records the move. Returns the machine at its new address, which its file does not have yet."""
    moved = updated_machine(at_new_address(before, options), options, environ)
    staleness = await check_move(directory, before, moved, environ)
    now_ms = time.time_ns() // 1_000_000
    if staleness:
        problem = f"{directory.root} may lack acknowledged writes: {staleness}"
        if not options.unsafe:
            raise StartupError(
                f"--moved: {problem}. Stop the server that ran last, and copy its data again, into an empty "
                "directory. If you have nothing newer, add --unsafe, which accepts the loss of any later writes"
            )
        print_warning(problem)
        directory.record_rollback(now_ms)
    directory.record_move(now_ms)
    return moved


def require_only_machine(machine: Machine, listed: Sequence[machines_pb2.Machine]) -> None:
    """Refuses a cluster with a second machine. That has no coordinator yet, so the machine file does not show it."""
    others = [other.host for other in listed if other.name != machine.name and other.state != other.RETIRED]
    if others:
        raise StartupError(
            f"--moved is only for a cluster of one machine, and this one also has {name_some(others)}: start it at its "
            f"old address, and retire those first; or {REPLACE_INSTEAD}"
        )


async def _require_stopped(staging: DataDirectory, before: Machine, keyring: Keyring) -> None:
    """Refuses while the original runs, because both would accept writes. Its address may be another program's by
    now."""
    if await local_checks.connect(before.coordinators[0]):
        return
    async with _client(staging, before, keyring) as cluster:
        try:
            await cluster.machines()
        except ServiceError:
            return
    raise StartupError(f"--moved: this cluster still runs on {before.host}: stop it there, and copy its data again")


async def _recorded_machines(
    staging: DataDirectory, settings: ServiceSettings, machine: Machine, keyring: Keyring
) -> Sequence[machines_pb2.Machine]:
    """The cluster's machines, as listed by a coordinator that runs on a copy of the log."""
    environ = settings.environment("coordinator", machine, keyring) | {"FLOTTA_COORDINATOR_LOG_LEVEL": "error"}
    process = start_service("flotta_coordinator", settings.arguments("coordinator"), environ, dies_with_caller=True)
    with process:
        try:
            async with asyncio.timeout(COORDINATOR_START_S), _client(staging, machine, keyring) as cluster:
                return await _list_machines(cluster, process)
        except TimeoutError:
            raise StartupError(
                f"--moved: the coordinator does not take the lead within {COORDINATOR_START_S:.0f} s, so this cluster "
                "seems to have several machines"
            ) from None
        finally:
            process.kill()


@retry(retry=retry_if_exception_type(ServiceError), wait=wait_fixed(0.2))
async def _list_machines(cluster: ClusterClient, process: subprocess.Popen[bytes]) -> Sequence[machines_pb2.Machine]:
    try:
        return (await cluster.machines()).machines
    except ServiceError as error:
        if process.poll() is not None:
            raise StartupError("--moved: the coordinator does not start on this copy: see its error") from error
        raise


def _client(staging: DataDirectory, machine: Machine, keyring: Keyring) -> aclosing[ClusterClient]:
    token = keyring.current.internal_token
    return aclosing(ClusterClient(machine.coordinators, machine.cluster_id, token, staging.tls_files(machine)))
