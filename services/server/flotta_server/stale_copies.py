"""Detects that the data directory given to `--moved` may lack writes that its cluster has acknowledged.

A server that stops records the time in its endpoints file, which every start of any release replaces. So a copy
without that time may have been made while the server ran, and an archive that goes beyond it was written by another
copy. An unchanged address proves nothing, because a name can move to another machine. The server also records a digest
of its files' names and sizes, which an incomplete copy does not match, nor one mixed with older files.
An older copy of a stopped server cannot be detected without an archive.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Mapping
from typing import Final

from flotta.command_line.support import print_warning
from flotta.local_cluster import LocalClusterError, look
from flotta_admin.settings import AdminSettings
from flotta_backup.format.names import Mark, marks_in
from flotta_backup.pitr.histories import Histories
from flotta_backup.pitr.reading import ArchiveReader
from flotta_backup.pitr.timeline import NEVER
from flotta_backup.stores.places import in_s3, parse_s3
from flotta_backup.stores.s3 import open_s3
from flotta_backup.stores.store import FolderStore, Store, reason
from flotta_cluster.errors import ServiceError
from flotta_cluster.times import format_time
from flotta_runtime import path_checks
from flotta_runtime.errors import StartupError

from flotta_server.data_directory import DataDirectory
from flotta_server.records import Machine

# The keys in the endpoints file.
STOPPED_MS: Final = "stopped_ms"
FILES_DIGEST: Final = "files_digest"


def stop_record(directory: DataDirectory, now_ms: int) -> dict[str, str]:
    """What a server adds to its endpoints file once its services have stopped."""
    return {STOPPED_MS: str(now_ms), FILES_DIGEST: _files_digest(directory)}


def why_stale(directory: DataDirectory, before: Machine, moved: Machine, admin: AdminSettings) -> str:
    """The sign that writes may be missing; empty if there is none. It blocks while it reads the archive."""
    endpoints = _endpoints(directory)
    if FILES_DIGEST in endpoints and endpoints[FILES_DIGEST] != _files_digest(directory):
        return "its files are not those that the server had at its stop: the copy is incomplete, or mixed with another"
    recorded_ms = endpoints.get(STOPPED_MS, "")
    if not recorded_ms.isdecimal():
        return (
            f"it has no record of a clean stop: it was copied while the server ran on {before.host}, or that server "
            "crashed or never ran, or it ran an older release, which must be upgraded there first"
        )
    store = _open_archive(admin, must_exist=moved.archive == before.archive)
    if store is None:
        return ""
    try:
        histories = ArchiveReader(store).histories(before.cluster_id or "", near_ms=NEVER)
    except (OSError, ServiceError) as error:
        print_warning(f"--moved cannot check that this copy is as new as the archive in {store.place}: {reason(error)}")
        return ""
    return _why_archive_is_ahead(histories, directory.moved_ms(), int(recorded_ms))


def _why_archive_is_ahead(histories: Histories, moved_ms: int, stopped_ms: int) -> str:
    """The sign that another copy has run later; empty if there is none. The archive lags by seconds, so such a run
    counts even if none of its writes are there."""
    last_move_ms = max((mark.time_ms for mark in marks_in(histories.sizes) if mark.kind is Mark.MOVED), default=0)
    if last_move_ms > moved_ms:
        return f"the archive shows that another copy has run since a move at {format_time(last_move_ms)}"
    last_round_ms = max(coverage.round_ms for coverage in histories.coverages)
    if last_round_ms > stopped_ms:
        return f"the archive shows that the cluster ran until {format_time(last_round_ms)}, after this copy was made"
    return ""


def _files_digest(directory: DataDirectory) -> str:
    """The digest of the logs and rows. It omits the files beside their folders, which a setup may change."""
    digest = hashlib.sha256()
    for service in (directory.coordinator, directory.storage):
        for path in sorted(service.glob("*/**/*")):
            name = path.relative_to(directory.root)
            if "lost+found" not in name.parts and path_checks.is_file(path):
                digest.update(os.fsencode(f"{name}\0{path.stat().st_size}\0"))
    return digest.hexdigest()


def _endpoints(directory: DataDirectory) -> Mapping[str, str]:
    try:
        return look(directory.root).addresses
    except LocalClusterError as error:
        raise StartupError(str(error)) from error


def _open_archive(admin: AdminSettings, *, must_exist: bool) -> Store | None:
    if admin.archive is None:
        return None
    if in_s3(admin.archive):
        return open_s3(parse_s3(admin.archive), admin)
    assert admin.backup_dir is not None
    return FolderStore(admin.backup_dir / admin.archive, must_exist=must_exist)
