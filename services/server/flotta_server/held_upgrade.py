"""A machine's part in a held upgrade. The hold and the level in use are in the data directories of its coordinator and
storage node (`flotta_consensus/levels.py`).
"""

from __future__ import annotations

import tempfile
from contextlib import closing, suppress
from datetime import UTC, datetime
from pathlib import Path

from flotta_cluster.server_names import coordinator_id_of, node_id_of
from flotta_consensus import floor_check, identity
from flotta_consensus.levels import LEVEL, DirectoryLevels, refuse_newer
from flotta_coordinator.stored_nodes import stored_node_addresses
from flotta_runtime.errors import StartupError
from flotta_runtime.rpc.server import dialer
from flotta_runtime.threads import to_thread
from flotta_runtime.tls.process_tls import Tls
from flotta_runtime.tls.tls_files import TlsFiles

from flotta_server.data_directory import DataDirectory
from flotta_server.records import JoinFile, Keyring, Machine


def refuse_newer_release(directory: DataDirectory) -> None:
    """Raises StartupError if the machine has finished an upgrade to a later release than this one."""
    for path, stored in _stored(directory).items():
        try:
            refuse_newer(path, stored)
        except identity.IdentityError as error:
            raise StartupError(str(error)) from error


def refuse_newer_cluster(join_file: JoinFile) -> None:
    """Raises StartupError if this release could not read the replicas that the machine would get."""
    if join_file.used_level > LEVEL:
        raise StartupError(
            f"--join: the cluster uses release level {join_file.used_level}, and this release has only level {LEVEL}: "
            "install the release that its machines run"
        )


async def check_floor(directory: DataDirectory, machine: Machine, keyring: Keyring) -> None:
    """Raises StartupError if its services would refuse to start beside the running machines. Changes nothing."""
    stored = _stored(directory).get(directory.storage)
    if machine.cluster_id is None or not floor_check.needs_check(stored):
        return
    own = {machine.address(port) for port in machine.ports}
    addresses = {*machine.coordinators, *await to_thread(_recorded_addresses, directory)} - own
    if not addresses:
        return
    with tempfile.TemporaryDirectory(prefix="flotta-check-") as folder:
        scratch = DataDirectory(Path(folder))
        scratch.write_certificates(machine, keyring, datetime.now(UTC))
        tls = Tls(TlsFiles(ca_file=scratch.tls_files(machine).ca_file))
        await floor_check.check_peers(stored, addresses, dialer(keyring.current.internal_token, tls))


def _recorded_addresses(directory: DataDirectory) -> list[str]:
    """A service reports its own unreadable files, and the others must be able to run without it."""
    addresses = []
    with suppress(StartupError):
        addresses += stored_node_addresses(directory.coordinator)
    for path in (directory.coordinator, directory.storage):
        with suppress(identity.IdentityError):
            addresses += floor_check.recorded_addresses(identity.PeerBook(path / identity.PEERS_FILE))
    return addresses


def hold(directory: DataDirectory, machine: Machine) -> str:
    """Store the hold while no service runs. Returns what the operator should know."""
    if machine.cluster_id is None:
        return "There is no upgrade to hold: the cluster is new."
    if _used_level(directory) >= LEVEL:
        return "There is no upgrade to hold: this machine already uses all features of this release."
    node_ids = {directory.storage: node_id_of(machine.name), directory.coordinator: coordinator_id_of(machine.name)}
    try:
        for path in {directory.storage, *_stored(directory)}:
            with closing(identity.DataDirectory.open(path, node_ids[path])) as opened:
                DirectoryLevels.open(opened, hold=True)
    except identity.IdentityError as error:
        raise StartupError(str(error)) from error
    return "The upgrade is held until `flotta upgrade finish`, also after starts without --hold-upgrade."


def held_directories(directory: DataDirectory) -> set[Path]:
    """The directories of the services whose hold is still in force."""
    return {path for path, stored in _stored(directory).items() if stored.used_level < min(stored.held_level, LEVEL)}


def with_used_level(directory: DataDirectory, machine: Machine) -> Machine:
    """The machine with the level that its services have reached, which makes older supervisors refuse its file."""
    if machine.used_level >= LEVEL:
        return machine
    return machine.model_copy(update={"used_level": max(machine.used_level, _used_level(directory))})


def _used_level(directory: DataDirectory) -> int:
    return max((stored.used_level for stored in _stored(directory).values()), default=0)


def _stored(directory: DataDirectory) -> dict[Path, identity.Stored]:
    """The identity files that can be read. A service reports its own, and the others must be able to run without it."""
    readable = {}
    for path in (directory.coordinator, directory.storage):
        try:
            stored = identity.read_stored(path)
        except identity.IdentityError:
            continue
        if stored is not None:
            readable[path] = stored
    return readable
