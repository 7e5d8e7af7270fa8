"""Settings of `flotta dev`. There are few, because all others are chosen for one machine and one person."""

from __future__ import annotations

from ipaddress import IPv4Address
from pathlib import Path
from typing import ClassVar, Self

from flotta_admin.settings import ArchiveName
from flotta_coordinator.settings import CHECK_EVERY_DEFAULT, CheckPeriod, validate_check_period
from flotta_replica.engine.rocks_options import MEMORY_BYTES_DEFAULT
from flotta_runtime.config.setting_types import DurationMs, LongDuration, Transport, env
from flotta_runtime.config.settings import TlsSettings
from flotta_runtime.config.timers import TimerMs
from flotta_runtime.security.signed_token_settings import SignedTokenSettings
from flotta_storage.settings import MemoryBytes
from pydantic import Field, IPvAnyAddress, model_validator


class DevSettings(TlsSettings, SignedTokenSettings):
    """The whole system in one process."""

    service: ClassVar[str] = "dev"

    data_dir: Path = Field(default=Path("flotta-data"), description="Directory for all data.")
    host: IPvAnyAddress = Field(
        default=IPv4Address("127.0.0.1"), description="IP address for clients and the admin API."
    )
    gateway_port: int = Field(default=7000, ge=0, le=65_535, description="Port of the gateway; 0 picks a free one.")
    admin_port: int = Field(
        default=8089, ge=0, le=65_535, description="Port of the HTTP admin API; 0 picks a free one."
    )
    regatta_port: int = Field(
        default=8443,
        ge=0,
        le=65_535,
        description="Port for clients of Armada and Regatta, which are not served if another program uses it; "
        "0 picks a free one.",
    )
    shards: int = Field(default=8, ge=1, le=1024, description="Number of shards; applies only to a new data directory.")
    memory_bytes: MemoryBytes = Field(
        default=MEMORY_BYTES_DEFAULT,
        description="Memory for the storage node's RocksDB, as `memory_bytes` of flotta-storage.",
        json_schema_extra=env("FLOTTA_STORAGE_MEMORY_BYTES"),
    )
    functions: str = Field(
        default="",
        max_length=256,
        description="Python module with functions that clients may call, as `functions` of flotta-storage.",
        json_schema_extra=env("FLOTTA_STORAGE_FUNCTIONS"),
    )
    function_ms: DurationMs = Field(
        default=1_000,
        description="Maximum run time of such a function, in ms.",
        json_schema_extra=env("FLOTTA_STORAGE_FUNCTION_MS"),
    )
    cross_shard_transactions: bool = Field(
        default=True,
        description="Accept transactions whose keys are in several shards or tables.",
        json_schema_extra=env("FLOTTA_GATEWAY_CROSS_SHARD_TRANSACTIONS"),
    )
    archive: ArchiveName = Field(
        default=None,
        description="Name of a folder below `backups` in the data directory, in which all changes are archived, as "
        "`archive` of flotta-admin.",
        json_schema_extra=env("FLOTTA_ADMIN_ARCHIVE"),
    )
    archive_full_every: LongDuration = Field(
        default=86_400_000,
        description="Interval between the archive's full backups of each table.",
        json_schema_extra=env("FLOTTA_ADMIN_ARCHIVE_FULL_EVERY"),
    )
    archive_keep: LongDuration = Field(
        default=7 * 86_400_000,
        description="How much history the archive keeps.",
        json_schema_extra=env("FLOTTA_ADMIN_ARCHIVE_KEEP"),
    )
    archive_confirm_keep: bool = Field(
        default=False,
        description="Confirms an `archive_keep` of less than 3 hours, which otherwise deletes nothing.",
        json_schema_extra=env("FLOTTA_ADMIN_ARCHIVE_CONFIRM_KEEP"),
    )
    check_every: CheckPeriod = Field(
        default=CHECK_EVERY_DEFAULT,
        description="Period of the background checks, as `check_every` of flotta-coordinator.",
        json_schema_extra=env("FLOTTA_COORDINATOR_CHECK_EVERY"),
    )
    transport: Transport = Field(default="native", json_schema_extra=env("FLOTTA_TRANSPORT"))

    ready_timeout_ms: TimerMs = 30_000  # for the coordinator to start, and again for all shards to elect leaders

    @model_validator(mode="after")
    def _validate(self) -> Self:
        validate_check_period(self.check_every)
        self.check_tls_both_ways()
        return self
