"""Settings of the admin service."""

from __future__ import annotations

import ipaddress
from pathlib import PurePosixPath
from socket import gethostname
from typing import Annotated, ClassVar, Final, Self

from flotta_backup.format.manifest import PARTIAL
from flotta_backup.stores.places import in_s3, parse_s3
from flotta_backup.stores.s3_settings import S3Settings
from flotta_cluster.text_format import duration
from flotta_runtime.config.addresses import join_address, split_address
from flotta_runtime.config.secret_settings import read_secret
from flotta_runtime.config.setting_types import (
    Address,
    AddressList,
    ListenAddress,
    LongDuration,
    OptionalName,
    OptionalPath,
    StringList,
    env,
)
from flotta_runtime.config.settings import COORDINATORS, ProcessIdentity, TokenSettings
from flotta_runtime.config.texts import header_value, read_text, trimmed
from flotta_runtime.config.timers import TimerMs
from flotta_runtime.security.signed_token_settings import SignedTokenSettings
from pydantic import AfterValidator, Field, SecretStr, model_validator

from flotta_admin.retention_limit import RETENTION_MS_MAX
from flotta_admin.root_path import check_root_path

MOVED_MS_MAX: Final = 253_402_300_799_999  # file names have years of four digits
_DAY_MS: Final = 86_400_000
SHORT_KEEP_MS: Final = 3 * 3_600_000
"""A shorter retention deletes nothing until it is confirmed: `12m` or `120m` may be meant as months."""
OWN_MACHINE: Final = "self"
"""In `allowed_ips`: a client with the address that it has connected to."""
Network = ipaddress.IPv4Network | ipaddress.IPv6Network


def _networks(values: tuple[str, ...]) -> tuple[str, ...]:
    for value in values:
        if value == OWN_MACHINE:
            continue
        try:
            ipaddress.ip_network(value)
        except ValueError as error:
            raise ValueError(f"{value!r} is not an IP network such as 10.0.0.0/8: {error}") from error
    if not values:
        raise ValueError("the list is empty, so no client could use the API; name at least one network")
    return values


def _archive(value: str | None) -> str | None:
    if value is None:
        return None
    if "://" in value:
        raise ValueError("only folders below backup_dir are supported as an archive here")
    path = PurePosixPath(value)
    if path.is_absolute() or ".." in path.parts or not path.parts or "\0" in value or value.endswith(PARTIAL):
        raise ValueError(f"must be the name of a folder below backup_dir and must not end in {PARTIAL}")
    return str(path)


def _place(value: str | None) -> str | None:
    return str(parse_s3(value)) if value is not None and "://" in value else _archive(value)


NetworkList = Annotated[StringList, AfterValidator(_networks)]
ArchiveName = Annotated[OptionalName, AfterValidator(_archive)]
"""A folder below `backup_dir`."""


class AdminSettings(TokenSettings, SignedTokenSettings, S3Settings):
    """The HTTP admin service: registers nodes, creates shards, shows and changes the shard map."""

    service: ClassVar[str] = "admin"

    listen: ListenAddress = Field(default="0.0.0.0:8089", description="host:port of the HTTP admin API.")
    root_path: Annotated[str, AfterValidator(check_root_path)] = Field(
        default="",
        description="Path prefix under which a reverse proxy serves this API, such as /flotta. Set it only if the "
        "proxy does not strip the prefix.",
    )
    advertise: Address | None = Field(
        default=None,
        description="host:port under which `flotta status` lists this service.",
        json_schema_extra={"chosen": "`listen`, with the `hostname` in place of a wildcard"},
    )
    coordinators: AddressList = COORDINATORS
    api_key: SecretStr | None = Field(
        default=None,
        description="The key that callers send in the X-Admin-Api-Key header, unless they send a credential's token.",
        json_schema_extra=env("KVDB_ADMIN_SECURITY_API_KEY") | {"chosen": "required, here or as `api_key_file`"},
    )
    api_key_file: OptionalPath = Field(
        default=None,
        description="File with the API key; used if `api_key` is unset or blank. Reloaded every second.",
    )
    api_key_also_file: OptionalPath = Field(
        default=None,
        description="File with a second API key, for rotating the key without downtime. Reloaded every second; the "
        "file may be missing or empty.",
    )
    keyring_version: OptionalName = Field(
        default=None,
        description="Set by `flotta server`: the ids of this machine's secrets, from which the other "
        "machines learn its step of a rotation.",
    )
    allowed_ips: NetworkList = Field(
        default=("127.0.0.1/32", "::1/128", "172.16.0.0/12", "10.0.0.0/8", "192.168.0.0/16"),
        description="Networks (CIDR) allowed to send requests, and `self` for this machine at any of its "
        "addresses. Only the socket's address is checked; headers such as X-Forwarded-For are ignored.",
        json_schema_extra=env("KVDB_ADMIN_SECURITY_ALLOWED_IPS"),
    )
    rate_limit_enabled: bool = Field(
        default=False,
        description="Whether `rate_limit_per_minute` applies. /livez, /readyz, /metrics, the API docs and console "
        "reads are exempt.",
        json_schema_extra=env("KVDB_ADMIN_SECURITY_RATE_LIMIT_ENABLED"),
    )
    rate_limit_per_minute: int = Field(
        default=100,
        ge=1,
        le=1_000_000,
        description="Average requests per minute allowed from one address, and also its burst size. Excess requests "
        "get status 429.",
    )
    backup_dir: OptionalPath = Field(
        default=None,
        description="Local directory for backups. If unset, this service cannot back up or restore.",
    )
    archive: Annotated[OptionalName, AfterValidator(_place)] = Field(
        default=None,
        description="A folder below `backup_dir`, or s3://bucket/folder. If set, this service continuously archives "
        "changes and full backups there for point-in-time restore.",
    )
    archive_must_exist: bool = Field(
        default=False,
        description="Whether a missing archive folder is reported instead of created, so that a missing mount does not "
        "lead to a second archive on the local disk.",
    )
    machine: str = Field(default="", description="Set by `flotta server`: the name of its machine.")
    moved_ms: int = Field(
        default=0,
        ge=0,
        le=MOVED_MS_MAX,
        description="Set by `flotta server`: when the machine last moved, in Unix milliseconds. Copies of it from "
        "before a move stay out of the archive.",
    )
    rolled_back_ms: int = Field(
        default=0,
        ge=0,
        le=MOVED_MS_MAX,
        description="Set by `flotta server`: when the machine was last started from a stale copy, in Unix "
        "milliseconds. `flotta status` reports that for a day.",
    )
    archive_full_every: LongDuration = Field(
        default=86_400_000, description="Interval between full backups of each table into the archive."
    )
    archive_keep: LongDuration = Field(
        default=7 * 86_400_000,
        description="How much history the archive keeps. Files needed only for older restore points are deleted.",
    )
    archive_confirm_keep: bool = Field(
        default=False,
        description="Confirms an `archive_keep` of less than 3 hours, which otherwise deletes nothing, or of less "
        "than a day, which `flotta status` otherwise notes.",
    )
    connections_max: int = Field(
        default=512, ge=8, le=65_536, description="Maximum number of concurrent HTTP connections."
    )

    call_timeout_ms: TimerMs = 1_500  # for a read from one coordinator, after which another one is tried
    request_timeout_ms: TimerMs = 5_000  # for one request to the coordinators, including its retries
    ping_timeout_ms: TimerMs = 1_000  # for pinging a node

    @model_validator(mode="after")
    def _keys_are_usable(self) -> Self:
        self.key()
        self.second_key()
        return self

    @model_validator(mode="after")
    def _archive_has_a_place(self) -> Self:
        if self.archive is None:
            return self
        if in_s3(self.archive):
            self.check_s3()
        elif self.backup_dir is None:
            raise ValueError(f"archive: {self.archive} is a folder below backup_dir, which is unset")
        return self

    def uniform_values(self) -> dict[str, object]:
        """The machines of `flotta server` all write one archive. Separate services may each have their own, or none."""
        if not self.machine:
            return {}
        if self.archive is None:
            return {"archive": None}
        return {
            "archive": self.archive if in_s3(self.archive) else f"{self.backup_dir}/{self.archive}",
            "archive_keep": self.archive_keep,
            "archive_full_every": self.archive_full_every,
        }

    def risks(self) -> list[str]:
        if self.archive is None or self.archive_confirm_keep or self.archive_keep_ms() >= _DAY_MS:
            return []
        return [
            f"`archive_keep` is only {duration(self.archive_keep)}, so a mistake that is noticed later cannot be "
            "undone; if that is intended, set `archive_confirm_keep`"
        ]

    def process_identity(self) -> ProcessIdentity | None:
        if "coordinators" not in self.model_fields_set or not split_address(self.listen)[1]:
            return None
        return ProcessIdentity("admin service", self.advertise or named(self.listen), self.listen, self.coordinators)

    def archive_keep_warning(self) -> str:
        """Why `archive_keep` is not applied; empty if it is."""
        if self.archive is None or self.archive_keep >= SHORT_KEEP_MS or self.archive_confirm_keep:
            return ""
        return (
            f"the archive keeps all history, because an archive_keep of {duration(self.archive_keep)} may have the "
            "wrong unit (a year is 365d): if it is intended, set archive_confirm_keep"
        )

    def archive_keep_ms(self) -> int:
        """The retention that the archiver applies."""
        return RETENTION_MS_MAX if self.archive_keep_warning() else self.archive_keep

    def key(self) -> str:
        """The API key, never blank."""
        key = read_secret(
            self.api_key, "api_key", "KVDB_ADMIN_SECURITY_API_KEY",
            self.api_key_file, "api_key_file", "FLOTTA_ADMIN_API_KEY_FILE",
        )  # fmt: skip
        return _for_header(key, "api_key")

    def second_key(self) -> str:
        """The key in `api_key_also_file`; empty if there is none."""
        if self.api_key_also_file is None:
            return ""
        try:
            key = trimmed(read_text(self.api_key_also_file))
        except FileNotFoundError:
            return ""
        except (OSError, UnicodeDecodeError) as error:
            reason = error.strerror if isinstance(error, OSError) else "it is not text"
            raise ValueError(f"api_key_also_file {self.api_key_also_file} cannot be read: {reason}") from error
        return _for_header(key, "the key in api_key_also_file")

    def api_addresses(self) -> tuple[str | None, ...]:
        return (self.listen,)

    def called_addresses(self) -> tuple[str, ...]:
        return tuple(self.coordinators)

    def networks(self) -> tuple[Network, ...]:
        return tuple(ipaddress.ip_network(value) for value in self.allowed_ips if value != OWN_MACHINE)


def named(listen: str) -> str:
    """The address in messages for people: the machine's name if the service listens on all interfaces."""
    host, port = split_address(listen)
    return join_address(gethostname() if host in ("0.0.0.0", "::") else host, port)


def _for_header(key: str, name: str) -> str:
    try:
        header_value(key)
    except ValueError as error:
        raise ValueError(f"{name} cannot be sent in a header: {error}") from error
    return key
