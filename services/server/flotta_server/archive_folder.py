"""Creates the folder of an archive when the operator chooses its place, and at no other time.

So if the folder is missing later, the mount is, and the admin service reports that instead of filling the local disk.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from flotta_backup.format.folder_modes import make_directory
from flotta_backup.stores.places import in_s3
from flotta_runtime import path_checks

from flotta_server.data_directory import DataDirectory
from flotta_server.records import Archive, Machine
from flotta_server.service_settings import ARCHIVE_FOLDER


def archive_in_use(directory: DataDirectory) -> Archive | None:
    """The archive of earlier starts. Call it before the machine file is changed."""
    if not path_checks.exists(directory.machine):
        return None
    machine = Machine.read(directory.machine)
    return None if machine.cluster_id is None else machine.archive


def prepare_archive(archive: Archive | None, in_use: Archive | None, *, is_chosen: bool) -> None:
    """Creates a new archive's folder if `is_chosen` by this command's `--archive`."""
    if not is_chosen or archive is None or archive == in_use or in_s3(archive.location):
        return
    with suppress(FileExistsError):
        make_directory(Path(archive.location) / ARCHIVE_FOLDER)
