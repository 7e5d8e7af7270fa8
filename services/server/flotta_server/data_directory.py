"""The files in a machine's data directory.

Invariants: only their owner can read them, and each is replaced atomically. A directory belongs to a server once it has
the machine file. Only that file, the keyring and the times of the last stop, move and rollback are state: the
supervisor derives its other files from them.
"""

from __future__ import annotations

import fcntl
import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime
from itertools import count
from pathlib import Path

from flotta.command_line.endpoints import ADMIN_KEY_FILE, OPERATOR_TOKEN_FILE
from flotta.local_cluster import KEYRING_FILE, SERVER_FILE, SERVER_STATE_FILE
from flotta_consensus.durable_files import make_directory, replace_file
from flotta_consensus.identity import OLDER_COPY_FILE
from flotta_runtime import path_checks
from flotta_runtime.config.texts import read_limited
from flotta_runtime.errors import StartupError
from flotta_runtime.tls.tls_files import TlsFiles

from flotta_server.records import JoinFile, Keyring, Machine


class DataDirectory:
    """The data directory of a machine that runs `flotta server`, with the paths of its files."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.machine = root / SERVER_FILE
        self.keyring = root / KEYRING_FILE
        self.settings = root / "settings.toml"
        self.last_move = root / "last-move"  # not in the machine file, from which 0.9.0 would drop it
        self.last_rollback = root / "last-rollback"
        self.join_file = root / "join-file"
        self.ca = root / "ca.pem"
        self.admin_key = root / ADMIN_KEY_FILE
        self.operator_token = root / OPERATOR_TOKEN_FILE
        self.metrics_token = root / "metrics-token"
        self.coordinator = root / "coordinator"
        self.storage = root / "storage"
        self.backups = root / "backups"
        self.staging = root / "flotta-setup.tmp"
        self.run = root / "run"
        self.certificate = self.run / "certificate-and-key.pem"
        self.second_admin_key = self.run / "admin-api-key-also"
        self.state = root / SERVER_STATE_FILE

    def service_config(self, service: str) -> Path:
        return self.run / f"{service}.toml"

    @contextmanager
    def locked(self) -> Iterator[None]:
        """Locks the directory itself, so that a refused start leaves no file in it."""
        descriptor = os.open(self.root, os.O_RDONLY | os.O_DIRECTORY)
        try:
            try:
                fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                raise StartupError(f"another `flotta server` already runs in {self.root}: stop it first") from None
            yield
        finally:
            os.close(descriptor)

    def require_machine(self) -> None:
        if not path_checks.exists(self.machine):
            raise StartupError(
                f"{self.root} has no Flotta server. If it had one, check that its disk is mounted. Otherwise use "
                "--join FILE to add this machine to a cluster, or --init to create a new cluster"
            )

    def require_owner(self) -> None:
        """Refuses root in another user's directory, who could not read the files that root writes."""
        owner = self.root.stat().st_uid
        if os.geteuid() == 0 and owner != 0:
            try:
                user = self.root.owner()
            except KeyError:
                user = f"with id {owner}"
            raise StartupError(f"{self.root} belongs to the user {user}: run this command as that user")

    def refuse_older_copy(self) -> None:
        """Refuses a directory that its coordinator has marked as an older copy. The storage node cannot tell, and would
        keep accepting writes as the sole replica."""
        mark = self.coordinator / OLDER_COPY_FILE
        if path_checks.exists(mark):
            raise StartupError(
                f"{self.root} is an older copy, from before the cluster grew: start the newest one, or retire this "
                f"machine and join it with an empty directory. Only if all others are permanently lost, delete {mark}"
            )

    def require_sole_coordinator(self, machine: Machine) -> None:
        """Requires the data of a cluster's only coordinator, which could get its log from no other."""
        if machine.cluster_id is not None and machine.has_sole_coordinator and not _entries(self.coordinator):
            raise StartupError(
                f"{self.coordinator} lacks the data of the cluster's only coordinator: put it back, or restore a "
                "backup into a new cluster. If the cluster has grown, use --join with another machine's join file"
            )

    def require_unused(self, given: set[Path]) -> None:
        """Requires an empty directory, except for the `given` files, the hidden files of a home directory, and what an
        interrupted setup has left."""
        allowed = {self.settings, self.staging, self.root / "lost+found", *given}
        if path_checks.exists(self.staging):
            allowed.add(self.keyring)
        visible = (path for path in _entries(self.root) if not path.name.startswith("."))
        others = sorted(path.name for path in visible if path not in allowed)
        if others:
            raise StartupError(
                f"{self.root} has other data ({', '.join(others[:3])}): choose an empty directory with --data. "
                "To bring data from `flotta dev` or another cluster, back it up there and restore it here"
            )

    def discard_staging(self) -> None:
        if path_checks.exists(self.staging):
            if not path_checks.exists(self.machine):
                self.keyring.unlink(missing_ok=True)
            shutil.rmtree(self.staging)

    def moved_ms(self) -> int:
        """When `--moved` was last given; 0: never. Of several copies, the one that moved last writes the archive."""
        try:
            return int(read_limited(self.last_move))
        except FileNotFoundError:
            return 0
        except ValueError:
            raise StartupError(f"{self.last_move} is corrupt: delete it, and start with --moved again") from None

    def record_move(self, now_ms: int) -> None:
        write(self.last_move, f"{max(now_ms, self.moved_ms() + 1)}\n".encode())

    def rolled_back_ms(self) -> int:
        """When `--moved --unsafe` last accepted a stale copy; 0: never."""
        try:
            return int(read_limited(self.last_rollback))
        except FileNotFoundError:
            return 0
        except ValueError:
            raise StartupError(f"{self.last_rollback} is corrupt: delete it") from None

    def record_rollback(self, now_ms: int) -> None:
        write(self.last_rollback, f"{now_ms}\n".encode())

    def tls_files(self, machine: Machine) -> TlsFiles:
        if own := machine.own_certificate:
            return TlsFiles(cert_file=own.cert, key_file=own.key, ca_file=own.ca)
        return TlsFiles(cert_file=self.certificate, key_file=self.certificate, ca_file=self.ca)

    def write_certificates(self, machine: Machine, keyring: Keyring, now: datetime) -> None:
        """Renews the machine's certificate when it is due, or has other names. The services reload it by themselves."""
        from flotta_server import certificates  # `failure_reports.py` must work without its library

        if (ca := keyring.current.ca) is None:
            return
        write(self.ca, "".join(secrets.ca.certificate for secrets in keyring.accepted if secrets.ca).encode())
        pem = read_limited(self.certificate) if path_checks.exists(self.certificate) else b""
        if certificates.needs_renewal(pem, ca, machine.names, now):
            write(self.certificate, certificates.issue(ca, machine.names, now))

    def write_admin_keys(self, keyring: Keyring) -> None:
        """Writes the current and the upcoming admin key. No other machine needs the previous one, and 0.9.0 takes its
        absence as the sign of a switch."""
        write_secret(self.second_admin_key, (keyring.upcoming or keyring.current).admin_key)
        write_secret(self.admin_key, keyring.current.admin_key)

    def write_join_file(self, machine: Machine, keyring: Keyring) -> None:
        assert machine.cluster_id is not None
        join_file = JoinFile(
            cluster_id=machine.cluster_id,
            coordinators=machine.coordinators,
            keyring=keyring,
            archive=machine.archive,
            used_level=machine.used_level,
        )
        write(self.join_file, join_file.encode())

    def set_coordinator_aside(self) -> None:
        """Renames a coordinator directory that the cluster has given up. All are kept: if the others continued from
        older disks, an earlier one may have the only record of tables and credentials."""
        if not path_checks.exists(self.coordinator):
            return
        kept = self.root / "coordinator.old"
        if path_checks.exists(kept):
            numbered = (kept.with_name(f"{kept.name}.{number}") for number in count(1))
            kept.rename(next(path for path in numbered if not path_checks.exists(path)))
        self.coordinator.rename(kept)


def _entries(folder: Path) -> list[Path]:
    """Unlike `Path.glob`, this raises if the folder cannot be read."""
    return list(folder.iterdir()) if path_checks.is_dir(folder) else []


def write(path: Path, content: bytes) -> None:
    """Replaces a file unless it is unchanged, so that a machine with a full disk can restart."""
    if not path_checks.exists(path) or path.stat().st_mode & 0o077 or path.read_bytes() != content:
        make_directory(path.parent)
        replace_file(path, content)


def write_secret(path: Path, secret: str) -> None:
    write(path, f"{secret}\n".encode())
