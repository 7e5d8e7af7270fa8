"""Finds out whether a machine could start now, without changing its data directory.

`flotta server check` prints the result, and a running server reports it for `flotta may-restart`.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from typing import Literal, NamedTuple

from flotta.local_cluster import ENDPOINT_FILE
from flotta_consensus.identity import IDENTITY_FILE
from flotta_runtime import path_checks
from flotta_runtime.config.addresses import split_address
from flotta_runtime.config.settings import TokenSettings
from flotta_runtime.errors import DataLost, StartupError
from flotta_runtime.logging import get_logger
from flotta_runtime.process.exit_reasons import exit_reason
from flotta_runtime.threads import to_thread

from flotta_server import held_upgrade, local_checks
from flotta_server.data_directory import DataDirectory
from flotta_server.health.listen_checks import listen_mismatch
from flotta_server.host_names import host_warning
from flotta_server.keyrings import generate_secrets
from flotta_server.options import check_archive
from flotta_server.records import Keyring, Machine
from flotta_server.service_settings import ServiceSettings, listen_addresses

Subject = Literal["files", "host", "settings", "certificate", "ports", "listen", "archive"]


class Defect(NamedTuple):
    """A problem that a start check has found, and its subject."""

    subject: Subject
    error: StartupError


@dataclass(slots=True)
class StartCheck:
    """The result of the checks. One that depends on a failed check is not made."""

    problems: list[Defect] = field(default_factory=list)
    """The defects that keep the machine, or one of its services, from starting."""
    warnings: list[Defect] = field(default_factory=list)


async def check_start(directory: DataDirectory, environ: Mapping[str, str], *, is_running: bool) -> StartCheck:
    check = StartCheck()
    with _noting(check.problems, "files"):
        machine = await to_thread(Machine.read, directory.machine)
        keyring = await to_thread(Keyring.read, directory.keyring)
    if check.problems:
        return check
    with _noting(check.problems, "files"):
        await to_thread(_check_files, directory, machine)
    await _check_machine(check, directory, machine, keyring, environ, is_running=is_running)
    if not (is_running or check.problems):
        with _noting(check.problems, "files"):
            await held_upgrade.check_floor(directory, machine, keyring)
    return check


async def check_first_start(directory: DataDirectory, machine: Machine, environ: Mapping[str, str]) -> StartCheck:
    """The checks that `--init` and `--join` have in common, for a directory without a machine."""
    check = StartCheck()
    with _noting(check.problems, "files"):
        _require_access(next(path for path in (directory.root, *directory.root.parents) if path_checks.exists(path)))
    with _noting(check.warnings, "files"):  # the start also allows the files that its flags name
        directory.require_unused(set())
    keyring = Keyring(current=generate_secrets(with_ca=True))
    await _check_machine(check, directory, machine, keyring, environ, is_running=False)
    if not check.problems:
        with _noting(check.problems, "host"):
            await local_checks.require_reachable(machine, machine.ports.coordinator, local_checks.connect)
    return check


async def _check_machine(
    check: StartCheck,
    directory: DataDirectory,
    machine: Machine,
    keyring: Keyring,
    environ: Mapping[str, str],
    *,
    is_running: bool,
) -> None:
    if warning := host_warning(machine.host):
        check.warnings.append(Defect("host", StartupError(warning)))
    own_ips: list[str] = []
    with _noting(check.problems, "host"):
        own_ips = await local_checks.resolve(machine.host)
        if not is_running:
            await local_checks.require_own_host(machine, own_ips)

    planned: dict[str, TokenSettings] = {}
    running: dict[str, TokenSettings] = {}

    def check_locally() -> None:
        with _noting(check.warnings, "archive"):
            check_archive(machine.archive)
        with _noting(check.problems, "settings"), _derived_files(directory, machine, keyring, is_running) as derived:
            settings = ServiceSettings(derived, directory.settings, environ, own_ips)
            if is_running:
                running.update(settings.load_written(machine, keyring))
            planned.update(settings.load(machine, keyring))
            held = {split_address(address)[1] for service in running.values() for address in listen_addresses(service)}
            _check_services(check, machine, planned, held, own_ips)

    await to_thread(check_locally)
    if check.problems:
        return
    if mismatch := await listen_mismatch(machine, own_ips, _api_addresses(planned), _api_addresses(running)):
        check.warnings.append(Defect("listen", StartupError(mismatch)))


def _api_addresses(loaded: Mapping[str, TokenSettings]) -> dict[str, str]:
    return {name: listen_addresses(service)[0] for name, service in loaded.items()}


def _check_services(
    check: StartCheck,
    machine: Machine,
    loaded: Mapping[str, TokenSettings],
    held_ports: Collection[int],
    own_ips: Collection[str],
) -> None:
    with _noting(check.warnings, "settings"):
        local_checks.check_own_access(loaded["admin"], own_ips)
    with _noting(check.problems, "certificate"):
        local_checks.check_certificate(machine)
    with _noting(check.problems, "ports"):
        local_checks.check_ports(machine, loaded, held_ports)
    with _noting(check.problems, "archive"):
        local_checks.check_s3_settings(loaded["admin"])


def _check_files(directory: DataDirectory, machine: Machine) -> None:
    if machine.is_retired:
        raise StartupError(f"{machine.host} was retired from its cluster")
    directory.refuse_older_copy()
    held_upgrade.refuse_newer_release(directory)
    directory.require_sole_coordinator(machine)
    has_run = path_checks.exists(directory.root / ENDPOINT_FILE)
    if has_run and not path_checks.exists(directory.storage / IDENTITY_FILE):
        raise StartupError(f"{directory.storage} lacks the data of the storage node: mount it, or put it back")
    _require_access(directory.root)
    for folder in (directory.run, directory.coordinator, directory.storage):
        for path in (folder, *folder.rglob("*")):
            if "lost+found" not in path.relative_to(folder).parts:  # root's, in a file system of its own
                _require_access(path)
    if lost := lost_logs(directory):
        raise DataLost(f"the files of the Raft log in {lost[0]} were deleted")


def lost_logs(directory: DataDirectory) -> list[Path]:
    """The folders of Raft logs that have no file. A running service still writes to its deleted one."""
    folders = (directory.coordinator / "raft", directory.storage / "raft")
    return list(filter(_has_no_log, folders))


def _has_no_log(folder: Path) -> bool:
    try:
        return not any(name.endswith(".log") for name in os.listdir(folder))
    except OSError:  # the files of an unreadable folder may be there
        return False


def _require_access(path: Path) -> None:
    """Requires that this user can use the path, if it still exists: a running service deletes files at any time."""
    needed = os.R_OK | os.W_OK if path_checks.is_dir(path) else os.R_OK
    if not os.access(path, needed) and path_checks.exists(path):
        raise StartupError(f"this user cannot use {path}: check its owner, and that its file system is not read-only")


@contextmanager
def _derived_files(
    directory: DataDirectory, machine: Machine, keyring: Keyring, is_running: bool
) -> Iterator[DataDirectory]:
    """A directory with the certificate and keys that a start would write. A running server keeps its own current."""
    if is_running:
        yield directory
        return
    with tempfile.TemporaryDirectory(prefix="flotta-check-") as folder:
        scratch = DataDirectory(Path(folder))
        scratch.write_certificates(machine, keyring, datetime.now(UTC))
        scratch.write_admin_keys(keyring)
        yield scratch


@contextmanager
def _noting(defects: list[Defect], subject: Subject) -> Iterator[None]:
    try:
        yield
    except StartupError as error:
        defects.append(Defect(subject, error))
    except OSError as error:
        defects.append(Defect(subject, as_refusal(error)))
    except Exception as error:  # it would end the start as well, but must not end a running server
        get_logger("server").error("a check of the next start failed", subject=subject, exc_info=error)
        failure = StartupError(f"the check of the {subject} failed with: {exit_reason(error)}")
        defects.append(Defect(subject, failure))


def as_refusal(error: OSError) -> StartupError:
    return StartupError(f"{error.filename}: {error.strerror}" if error.filename else str(error))
