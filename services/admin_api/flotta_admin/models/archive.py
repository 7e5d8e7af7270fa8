"""The JSON of an archive of all changes."""

from __future__ import annotations

from pydantic import Field

from flotta_admin.models.base import Answer


class ArchiveGap(Answer):
    """A period to which a table cannot be restored."""

    table: str = Field(description="The table's name.")
    from_ms: int = Field(description="The last time before it that can be restored, in ms since the epoch.")
    until_ms: int | None = Field(
        description="The first time after it; null until a new full backup of the table is complete."
    )
    why: str = Field(description="Why changes are missing, in a sentence.")


class Archive(Answer):
    """Where the archive is, and to which moments tables can be restored."""

    archive: str = Field(description="The folder on the admin service's machine, or its place in S3.")
    from_ms: int | None = Field(
        description="The earliest moment of all tables, in ms since the epoch; null while no full backup is known."
    )
    until_ms: int | None = Field(description="The newest moment; null until this service has stored changes.")
    lag_ms: int = Field(description="How long ago that was, or the start of this service, in ms.")
    gaps: list[ArchiveGap] = Field(description="Periods that cannot be restored.")
    waiting: list[str] = Field(
        description="Names of tables that cannot be restored to the newest moment, because their full backup is not "
        "complete."
    )
    full_backup_ms: int | None = Field(
        description="Every table has a full backup that began at this time or later; null while one has none."
    )
    bytes: int = Field(description="Size of all files.")
    problem: str | None = Field(description="What is wrong with the archive, in a sentence; null: nothing.")


class FullBackupRequested(Answer):
    """A full backup of all tables begins."""

    requested_ms: int = Field(description="It is complete once full_backup_ms of the archive is at least this.")


class ArchivedTable(Answer):
    """A table as it was at a time."""

    name: str = Field(description="Its name at that time.")
    num_shards: int = Field(description="Its number of shards.")
    problem: str | None = Field(description="Why it cannot be restored to that time; null: it can.")


class ArchivedTables(Answer):
    """The tables in an archive at a time."""

    time_ms: int = Field(description="The time, in ms since the epoch.")
    tables: list[ArchivedTable] = Field(description="By name.")
