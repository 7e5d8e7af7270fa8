"""The JSON of backups and restores."""

from __future__ import annotations

from typing import Literal

from flotta_backup.format.manifest import REPLICAS_MAX, SHARDS_MAX
from pydantic import Field, StrictBool, StrictInt, StrictStr

from flotta_admin.models.base import Answer, Request

PATH_CHARS_MAX = 1024
KEEP_MS_MAX = 36_500 * 86_400_000


class BackupRequest(Request):
    """Orders a backup. One of all tables with `keep_ms` also removes old backups that have only dropped tables, even if
    they were restored successfully as a trial."""

    directory: StrictStr = Field(
        min_length=1,
        max_length=PATH_CHARS_MAX,
        description="A new directory, relative to the admin service's backup_dir.",
    )
    tables: list[StrictStr] | None = Field(
        default=None,
        min_length=1,
        description="Names of the tables to save; null: all that are not partly restored, but with the format armada "
        "neither default nor namespaces.",
    )
    format: Literal["flotta", "armada"] = Field(
        default="flotta", description="armada: the format of Armada and Regatta, which has no TTLs and no versions."
    )
    keep_ms: StrictInt | None = Field(
        default=None,
        ge=1,
        le=KEEP_MS_MAX,
        description="Once this backup is complete, remove those beside it that are older, in ms; null: remove none. "
        "Of each table that this one has, the newest that was restored successfully as a trial stays.",
    )
    confirm_keep: StrictBool = Field(
        default=False, description="Confirms a keep_ms of less than 3 hours, which otherwise removes nothing."
    )


class RestoreRequest(Request):
    """Orders a restore, or gives up an unfinished one."""

    directory: StrictStr = Field(
        min_length=1,
        max_length=PATH_CHARS_MAX,
        description="The directory of a backup or an archive, relative to the admin service's backup_dir, or an "
        "archive in S3, such as s3://bucket/folder.",
    )
    until: StrictStr | None = Field(
        default=None,
        max_length=PATH_CHARS_MAX,
        description="For an archive: restore what changed before this moment, such as 2026-12-24T09:30:00Z; null: the "
        "newest state.",
    )
    partial: StrictBool = Field(
        default=False,
        description="For an archive that lacks something: restore what is there. The outcome lists what is missing.",
    )
    tables: list[StrictStr] | None = Field(
        default=None,
        min_length=1,
        description="Names of the tables to restore; null: all tables of the backup, or, if names is null too, only "
        "the unfinished ones of an interrupted restore.",
    )
    names: dict[StrictStr, StrictStr] | None = Field(
        default=None, description="New names of tables, by their names in the backup."
    )
    num_shards: StrictInt | None = Field(
        default=None,
        ge=1,
        le=SHARDS_MAX,
        description="Number of shards of default, or of the only table that is restored; null: as in the backup, or as "
        "the interrupted restore has it.",
    )
    replication_factor: StrictInt | None = Field(
        default=None,
        ge=1,
        le=REPLICAS_MAX,
        description="Replicas of each shard; null: as in the backup, or as the interrupted restore has it.",
    )
    credentials: StrictBool = Field(
        default=False,
        description="Also restore the credentials with their grants, so that their tokens are valid again. Only in a "
        "new cluster.",
    )
    credentials_only: StrictBool = Field(
        default=False,
        description="Restore the credentials and no table, such as after a restore without them. Only directory and "
        "until may be sent with it.",
    )
    abandon: StrictBool = Field(
        default=False,
        description="Give up an unfinished restore from this directory, and drop its tables; default becomes empty "
        "instead. Only directory may be sent with it.",
    )


class TriedRestore(Answer):
    """The last trial of a restore, by `flotta check DIRECTORY --restore`."""

    tried_ms: int = Field(description="When it was tried, in ms since the epoch.")
    problem: str | None = Field(description="Why the backup could not be restored, in a sentence; null: it could be.")


class FoundBackup(Answer):
    """A backup or an archive, by what its manifest says. `flotta check` reads all its files."""

    directory: str = Field(description="Its directory, relative to the admin service's backup_dir.")
    archive: bool = Field(description="Whether it is an archive, which can be restored to any moment.")
    complete: bool = Field(description="false: it is being written, or its service was killed.")
    damaged: str | None = Field(description="What is wrong with its manifest, in a sentence; null: nothing.")
    begun_ms: int | None = Field(
        description="When it began, in ms since the epoch; of an archive, the end of its oldest full backup; null: "
        "unknown."
    )
    ended_ms: int | None = Field(
        description="When it ended, in ms since the epoch; of an archive, its newest moment; null: unknown."
    )
    num_tables: int = Field(description="Number of its tables.")
    tables: list[str] = Field(description="Names of its first 20 tables.")
    keys: int | None = Field(description="Number of its keys; null: unknown.")
    bytes: int | None = Field(description="Size of its files with keys; null: unknown.")
    cluster_id: str | None = Field(description="The cluster that it is of; null: unknown, or of Armada.")
    tried: TriedRestore | None = Field(description="The last trial of a restore; null: none is known.")


class FoundBackups(Answer):
    """The backups in `backup_dir`, and what could be restored today."""

    directory: str | None = Field(description="The admin service's backup_dir; null: it is not set.")
    state: Literal["good", "warn", "bad"] = Field(description="bad: some tables could not be restored.")
    message: str = Field(description="What could be restored, in a sentence.")
    advice: str | None = Field(description="What to do about it, in sentences; null: nothing.")
    problem: str | None = Field(description="Why the list may lack backups, in a sentence; null: it is complete.")
    backups: list[FoundBackup] = Field(description="The newest first.")
    next: str | None = Field(description="The `after` of the next page; null: there is none.")
