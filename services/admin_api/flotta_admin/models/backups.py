"""The JSON of backups and restores."""

from __future__ import annotations

from typing import Literal

from flotta_cluster.cluster_limits import REPLICATION_FACTOR_MAX, SHARDS_MAX
from flotta_cluster.requests.request_limits import TTL_MS_MAX
from pydantic import Field, StrictBool, StrictInt, StrictStr

from flotta_admin.models.base import Answer, Request
from flotta_admin.retention_limit import RETENTION_MS_MAX

PATH_CHARS_MAX = 1024


class BackupRequest(Request):
    """A backup request. A backup of all tables with `keep_ms` also removes old backups that contain only dropped
    tables, even if they passed a restore test."""

    directory: StrictStr = Field(
        min_length=1,
        max_length=PATH_CHARS_MAX,
        description="A new directory, relative to the admin service's backup_dir.",
    )
    tables: list[StrictStr] | None = Field(
        default=None,
        min_length=1,
        description="Names of the tables to back up. If null, all tables except partly restored ones; the armada "
        "format also excludes default and namespaces.",
    )
    format: Literal["flotta", "armada"] = Field(
        default="flotta", description="armada: the format of Armada and Regatta, which has no TTLs and no versions."
    )
    keep_ms: StrictInt | None = Field(
        default=None,
        ge=1,
        le=RETENTION_MS_MAX,
        description="Once this backup completes, remove backups in the same folder that are older than this, in ms, "
        "and whose names differ from its name only in dates and ids; null removes none. For each table in this "
        "backup, the newest backup that passed a restore test is kept.",
    )
    confirm_keep: StrictBool = Field(
        default=False, description="Confirms a keep_ms of less than 3 hours, which otherwise removes nothing."
    )


class RestoreRequest(Request):
    """A request to start a restore, or to abandon an unfinished one."""

    directory: StrictStr = Field(
        min_length=1,
        max_length=PATH_CHARS_MAX,
        description="The directory of a backup or an archive, relative to the admin service's backup_dir, or an "
        "archive in S3, such as s3://bucket/folder.",
    )
    until: StrictStr | None = Field(
        default=None,
        max_length=PATH_CHARS_MAX,
        description="Point-in-time restore from an archive: include changes made before this time, such as "
        "2026-12-24T09:30:00Z; null for the latest.",
    )
    partial: StrictBool = Field(
        default=False,
        description="For an incomplete archive: restore what is available. The outcome lists what is missing.",
    )
    tables: list[StrictStr] | None = Field(
        default=None,
        min_length=1,
        description="Names of the tables to restore; null: all tables of the backup, or, if names is null too, only "
        "the unfinished ones of an interrupted restore.",
    )
    names: dict[StrictStr, StrictStr] | None = Field(
        default=None, description="New table names, keyed by their names in the backup."
    )
    num_shards: StrictInt | None = Field(
        default=None,
        ge=1,
        le=SHARDS_MAX,
        description="Number of shards of default, or of the only table that is restored; if null, as in the backup, "
        "or in the interrupted restore.",
    )
    replication_factor: StrictInt | None = Field(
        default=None,
        ge=1,
        le=REPLICATION_FACTOR_MAX,
        description="Replicas per shard; if null, as in the backup, or in the interrupted restore. Tables from another "
        "cluster then get at least this cluster's default.",
    )
    extend_ttls_ms: StrictInt | None = Field(
        default=None,
        ge=1,
        le=TTL_MS_MAX,
        description="Add this to the expiry times of rows, in ms, which brings back rows that have expired since the "
        "backup. Queues and locks keep their times.",
    )
    credentials: StrictBool = Field(
        default=False,
        description="Also restore the credentials with their grants, so that their tokens are valid again. Only in a "
        "new cluster.",
    )
    credentials_only: StrictBool = Field(
        default=False,
        description="Restore only the credentials, for example after a restore without them. Only directory and "
        "until may be sent with it.",
    )
    abandon: StrictBool = Field(
        default=False,
        description="Abandon an unfinished restore from this directory, and drop its tables; default becomes empty "
        "instead. Only directory may be sent with it.",
    )


class TriedRestore(Answer):
    """The last restore test, run by `flotta check DIRECTORY --restore`."""

    tried_ms: int = Field(description="When it was tested, in ms since the epoch.")
    problem: str | None = Field(description="Why the restore test failed; null if it passed.")


class FoundBackup(Answer):
    """A backup or an archive, as described by its manifest. `flotta check` reads all its files."""

    directory: str = Field(description="Its directory, relative to the admin service's backup_dir.")
    archive: bool = Field(description="Whether it is an archive, which supports point-in-time restore.")
    complete: bool = Field(description="False while it is being written, or if the service writing it was killed.")
    damaged: str | None = Field(description="What is wrong with its manifest; null if nothing is.")
    begun_ms: int | None = Field(
        description="Start time, in ms since the epoch; for an archive, the end of its oldest full backup; "
        "null if unknown."
    )
    ended_ms: int | None = Field(
        description="End time, in ms since the epoch; for an archive, its latest restore point; null if unknown."
    )
    num_tables: int = Field(description="Number of its tables.")
    tables: list[str] = Field(description="Names of its first 20 tables.")
    keys: int | None = Field(description="Number of its keys; null if unknown.")
    bytes: int | None = Field(description="Size of its data files; null if unknown.")
    cluster_id: str | None = Field(description="The cluster it was taken from; null if unknown or from Armada.")
    tried: TriedRestore | None = Field(description="The last restore test; null if none is known.")
    tried_unreadable: str | None = Field(
        description="Why the result of the last restore test cannot be read; null if it can, or if there was no test."
    )


class FoundBackups(Answer):
    """The backups in `backup_dir`, and what can be restored today."""

    directory: str | None = Field(description="The admin service's backup_dir; null if not set.")
    state: Literal["good", "warn", "bad"] = Field(description="bad: some tables cannot be restored.")
    message: str = Field(description="What can be restored.")
    advice: str | None = Field(description="The recommended action; null if none is needed.")
    problem: str | None = Field(description="Why the list may be incomplete; null if it is complete.")
    backups: list[FoundBackup] = Field(description="The backups, newest first.")
    next: str | None = Field(description="The `after` value for the next page; null on the last page.")
