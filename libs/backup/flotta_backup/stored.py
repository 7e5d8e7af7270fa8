"""Finds what `flotta check` is to check: a backup or an archive. Blocks."""

from __future__ import annotations

import os
from pathlib import Path

from flotta_cluster.errors import InvalidArgument, PreconditionFailed
from flotta_runtime.config.settings_load import SettingsError, load_settings

from flotta_backup.pitr.choice import is_archive
from flotta_backup.stores.places import in_s3, parse_s3
from flotta_backup.stores.s3 import open_s3
from flotta_backup.stores.s3_settings import S3Settings
from flotta_backup.stores.store import FolderStore, Store
from flotta_backup.verify import StoredBackup
from flotta_backup.verify_archive import StoredArchive


def stored(place: str) -> StoredArchive | StoredBackup:
    """In a directory of this machine, or in S3. A ServiceError if nothing can be checked there: InvalidArgument if the
    place or a setting is wrong. StoreFailed if the store cannot be used now."""
    if in_s3(place):
        return StoredArchive(_opened(place))
    directory = Path(place)
    return StoredArchive(FolderStore(directory)) if is_archive(directory) else StoredBackup(directory)


def _opened(place: str) -> Store:
    """The variables of the admin service count, but not its file, which may have settings for other machines."""
    environ = {name: value for name, value in os.environ.items() if name != "FLOTTA_ADMIN_CONFIG"}
    try:
        return open_s3(parse_s3(place), load_settings(S3Settings, [], environ))
    except (PreconditionFailed, SettingsError, ValueError) as error:
        raise InvalidArgument(error.message if isinstance(error, PreconditionFailed) else str(error)) from error
