"""The gateway's settings."""

from __future__ import annotations

import re
from typing import ClassVar, Final, Literal, Self

from flotta_cluster.requests.request_limits import MESSAGE_BYTES_MAX, VALUE_BYTES_MAX
from flotta_cluster.tables.namespaces import is_of_namespace
from flotta_runtime.config.addresses import join_address, split_address
from flotta_runtime.config.secret_settings import for_metadata
from flotta_runtime.config.setting_types import (
    Address,
    AddressList,
    DurationMs,
    ListenAddress,
    OptionalAddressList,
    OptionalName,
    OptionalPath,
    Retention,
    SizeBytes,
    StringList,
)
from flotta_runtime.config.settings import COORDINATORS, ProcessIdentity, TracedSettings
from flotta_runtime.config.texts import secret_in, trimmed
from flotta_runtime.config.timers import TimerMs
from flotta_runtime.errors import StartupError
from flotta_runtime.security.loopback import is_exposed
from flotta_runtime.security.signed_token_settings import SignedTokenSettings
from flotta_runtime.tls.process_tls import Tls, TlsError, client_tls
from flotta_runtime.tls.tls_files import TlsFiles
from pydantic import Field, SecretStr, model_validator

ALL_TABLES: Final = ("*",)
FLOTTA: Final = "flotta"
ARMADA: Final = "armada"
SourceKind = Literal["flotta", "armada"]
_NEED_A_SOURCE: Final = (
    "mirror_token",
    "mirror_token_file",
    "mirror_tls_ca_file",
    "mirror_tls_cert_file",
    "mirror_tls_key_file",
    "mirror_tls_server_name",
)

SCAN_BYTES_DEFAULT = 256 * 1024 * 1024


class GatewaySettings(TracedSettings, SignedTokenSettings):
    """Settings of a gateway. Gateways keep no data, and any number of them can serve one cluster."""

    service: ClassVar[str] = "gateway"

    listen: ListenAddress = Field(default="0.0.0.0:7000", description="host:port of the client API.")
    advertise: Address | None = Field(
        default=None,
        description="host:port by which clients reach this gateway, shown by `flotta status`. Unset: the address in "
        "`listen`, or localhost if that is a wildcard.",
    )
    shared_port: int | None = Field(
        default=None,
        ge=1,
        le=65_535,
        description="Second port of the client API, on the host of `listen`, that the gateways of one machine "
        "share (SO_REUSEPORT). Linux gives each new connection to one of them. They must run as the same user, and "
        "each needs its own `listen` and `advertise`.",
    )
    coordinators: AddressList = COORDINATORS
    zone: str = Field(
        default="",
        max_length=128,
        description="Rack or data centre of this gateway. EVENTUAL and session reads prefer replicas in it. Empty: the "
        "zone of the storage nodes on this host, if there are any.",
    )
    value_bytes_max: SizeBytes = Field(
        default=VALUE_BYTES_MAX,
        le=VALUE_BYTES_MAX,
        description="Maximum size of a value in a Put; larger values are refused with PAYLOAD_TOO_LARGE.",
    )
    deadline_max_ms: DurationMs = Field(
        default=60_000,
        description="Longest time a request may take, whatever deadline its client sets. Watches, waits for locks, and "
        "work on whole tables or ranges for clients of Armada and Regatta may last longer.",
    )
    attempt_ms: DurationMs = Field(
        default=1_500,
        description="Reads, and writes with a request id, are retried after this long without a response, plus 1 s "
        "for each MiB.",
    )
    cross_shard_transactions: bool = Field(
        default=True,
        description="Accept transactions whose keys are in several shards or tables.",
    )
    requests_max: int = Field(
        default=20_000, ge=1, description="Open requests on this gateway; further ones are refused with RATE_LIMITED."
    )
    request_bytes_max: SizeBytes = Field(
        default=256 * 1024 * 1024,
        description="Bytes of keys and values in open requests; further requests are refused with RATE_LIMITED.",
    )
    tenant_rate_max: int = Field(
        default=0,
        ge=0,
        le=10_000_000,
        description="Requests per second for each `tenant_id`. This is also the burst size; further requests are "
        "refused with RATE_LIMITED. All clients that send no `tenant_id`, the SDK among them, share one rate. "
        "0: no limit.",
    )
    principal_rate_max: int = Field(
        default=0,
        ge=0,
        le=10_000_000,
        description="Requests per second for each `principal` of a tenant, like `tenant_rate_max`.",
    )
    batch_items_max: int = Field(
        default=1_000,
        ge=1,
        le=10_000,
        description="Items of one Kv/Batch or Functions/CallMany request; larger ones are refused with "
        "INVALID_ARGUMENT.",
    )
    batch_bytes_max: SizeBytes = Field(
        default=33 * 1024 * 1024 // 2,
        le=MESSAGE_BYTES_MAX,
        description="Bytes of one Kv/Batch or Functions/CallMany request; larger ones are refused with "
        "INVALID_ARGUMENT (PayloadTooLargeError in the SDK).",
    )
    scan_rows_max: int = Field(
        default=10_000,
        ge=1,
        le=100_000,
        description="Rows that one page of a Kv/Scan may ask for; more are refused with INVALID_ARGUMENT.",
    )
    scan_page_bytes_max: SizeBytes = Field(
        default=4 * 1024 * 1024,
        le=8 * 1024 * 1024,
        description="Bytes of keys and values that one page of a Kv/Scan may ask for; more are refused with "
        "INVALID_ARGUMENT. A row larger than a page is returned on its own.",
    )
    scan_bytes_max: SizeBytes = Field(
        default=SCAN_BYTES_DEFAULT,
        description="Memory for all scan pages in progress; further scans wait in a queue.",
    )
    watches_max: int = Field(
        default=20_000,
        ge=1,
        description="Open watches on this gateway; further ones are refused with RATE_LIMITED.",
    )
    locks_need_session: bool = Field(
        default=True,
        description="Refuse to acquire, renew or release locks for clients that send no `primatomic-session` metadata, "
        "with INVALID_ARGUMENT. If false, a connection identifies such a client, which is safe only without a proxy. "
        "`flotta dev`, `make up` and Compose set it to false.",
    )
    node_operations_max: int = Field(
        default=10_000,
        ge=1,
        description="Requests waiting for one storage node; further ones are refused with RATE_LIMITED.",
    )
    node_bytes_max: SizeBytes = Field(
        default=64 * 1024 * 1024,
        description="Bytes of requests waiting for one storage node; further requests are refused with RATE_LIMITED.",
    )
    node_silence_ms: DurationMs = Field(
        default=750,
        le=3_600_000,
        description="After this time without traffic from a storage node, despite a ping, its requests are retried at "
        "other replicas. Keep it above twice the round-trip time.",
    )
    regatta_listen: ListenAddress | None = Field(
        default=None,
        description="host:port of a second port for clients of Armada and Regatta; if set, `listen` serves them too. "
        "Unset: they are not served.",
    )
    regatta_advertise: str = Field(
        default="",
        description="URL that this gateway advertises to clients of Armada and Regatta. Empty: "
        "localhost with the port of `regatta_listen`, or its host if it names one.",
    )
    regatta_binary_keys: bool = Field(
        default=False,
        description="Whether keys from clients of Armada and Regatta may have zero bytes, as in Armada 0.10.",
    )
    regatta_tables_enabled: bool = Field(
        default=True, description="Whether clients of Armada and Regatta may create and delete tables."
    )
    regatta_tables_token: SecretStr | None = Field(
        default=None,
        description="Bearer token with which clients of Armada and Regatta create and delete tables. Unset: "
        "none is needed.",
    )
    regatta_maintenance_enabled: bool = Field(
        default=True, description="Whether clients of Armada and Regatta may back up and restore tables."
    )
    regatta_maintenance_token: SecretStr | None = Field(
        default=None,
        description="Bearer token with which clients of Armada and Regatta back up and restore tables. Unset: "
        "none is needed.",
    )

    mirror_source: OptionalAddressList = Field(
        default=(),
        description="host:port of gateways of another cluster, whose tables this cluster mirrors. One "
        "reachable gateway is enough. Use the same value on all gateways of a cluster. Unset: nothing is mirrored.",
    )
    mirror_source_kind: SourceKind = Field(
        default=FLOTTA,
        description="`armada`: `mirror_source` has the replication addresses of an Armada or Regatta leader "
        "cluster, whose tables are migrated. They are read-only here until they are promoted.",
    )
    mirror_keep: Retention = Field(
        default=7 * 86_400_000,
        description="How long mirrors keep what they remove: tables that the source has dropped, and rows that a new "
        "copy replaces. 0: nothing is kept. Use the same value on all gateways of a cluster.",
    )
    mirror_spool_bytes_max: SizeBytes = Field(
        default=8 * 1024 * 1024 * 1024,
        description="Space in the temporary directory for changes that arrive while tables are copied from "
        "Armada. Beyond it, a copy fails if Armada compacts its log before the copy needs it.",
    )
    mirror_tables: StringList = Field(
        default=ALL_TABLES,
        min_length=1,
        description="Names of the tables to mirror, where `*` matches any text. The table of a namespace is "
        "called `ns/NAME`. Existing mirrors are kept. Use the same value on all gateways of a cluster.",
    )
    mirror_token: SecretStr | None = Field(
        default=None,
        description="Token of a credential of the other cluster. It needs `read` permission on the tables, `write` "
        "if clients write to the mirrors, and `admin` for a planned promotion. Unset: no token is sent.",
    )
    mirror_token_file: OptionalPath = Field(
        default=None,
        description="File with that token; read if `mirror_token` is unset or blank. A replaced file is read within "
        "seconds.",
    )
    mirror_tls_ca_file: OptionalPath = Field(
        default=None,
        description="PEM file with CA certificates. If set, connections to `mirror_source` use TLS, and the "
        "certificates of those gateways must be signed by one of these CAs. New connections use a replaced file.",
    )
    mirror_tls_cert_file: OptionalPath = Field(
        default=None,
        description="PEM file with the certificate chain presented to `mirror_source`, if it requires one.",
    )
    mirror_tls_key_file: OptionalPath = Field(
        default=None, description="PEM file with the private key of `mirror_tls_cert_file`, without a passphrase."
    )
    mirror_tls_server_name: OptionalName = Field(
        default=None,
        description="Name that the certificates of `mirror_source` must contain; unset: the host in their address.",
    )

    deadline_default_ms: TimerMs = 5_000  # for requests whose client sets no deadline
    keepalive_ms: TimerMs = 2_000  # a silent link to a storage node is pinged after this, and closed after twice this
    connect_timeout_ms: TimerMs = 1_000  # after which a storage node counts as unreachable
    map_refresh_min_ms: TimerMs = 100  # between two refreshes of a shard map that requests found outdated
    map_idle_ms: TimerMs = 5_000  # without a shard map update, after which another coordinator is asked

    @model_validator(mode="after")
    def _source_is_usable(self) -> Self:
        for name in _NEED_A_SOURCE:
            if not self.mirror_source and getattr(self, name) is not None:
                raise ValueError(f"mirror_source is missing: {name} has no effect without it")
        if not self.mirror_source and self.mirror_source_kind != FLOTTA:
            raise ValueError("mirror_source is missing: mirror_source_kind has no effect without it")
        if self.mirror_source_kind == ARMADA and self.source_token():
            raise ValueError("mirror_token has no effect: Armada's leaders do not accept tokens from followers")
        self._source_tls()
        self.source_token()
        return self

    @model_validator(mode="after")
    def _shared_port_is_usable(self) -> Self:
        if self.shared_port is None:
            return self
        for name, address in (("listen", self.listen), ("advertise", self.advertise)):
            if address is not None and split_address(address)[1] == self.shared_port:
                raise ValueError(
                    f"shared_port {self.shared_port} is also the port of {name}: each gateway needs a port of its own, "
                    "at which its health is checked"
                )
        return self

    def uniform_values(self) -> dict[str, object]:
        names = ["value_bytes_max", "cross_shard_transactions", "locks_need_session", "mirror_source"]
        if self.mirror_source:
            names += ["mirror_source_kind", "mirror_keep", "mirror_tables"]
        return {name: getattr(self, name) for name in names}

    def process_identity(self) -> ProcessIdentity | None:
        _, port = split_address(self.listen)
        if "coordinators" not in self.model_fields_set or not (port or self.advertise):
            return None
        return ProcessIdentity("gateway", self.advertised(port), self.listen, self.coordinators)

    def advertised(self, port: int) -> str:
        """The address by which clients reach the gateway. `port` is the one that its server got."""
        return self.advertise or _reached(self.listen, port)

    def regatta_url(self, port: int = 0) -> str:
        """The URL of the gateway for clients of Armada; empty if they are not served."""
        if self.regatta_listen is None:
            return ""
        scheme = "https" if self.tls_cert_file and self.tls_mode != "allow" else "http"
        return self.regatta_advertise.rstrip("/") or f"{scheme}://{_reached(self.regatta_listen, port)}"

    @property
    def source_name(self) -> str:
        """The kind of the source and the addresses in `mirror_source`, in any order. Gateways with the same name divide
        the tables among them, so they need the same `mirror_tables`. A gateway with other addresses of the same cluster
        has another name, and copies tables that others copy already."""
        prefix = "" if self.mirror_source_kind == FLOTTA else f"{self.mirror_source_kind}://"
        return prefix + ",".join(sorted(self.mirror_source))

    def api_addresses(self) -> tuple[str | None, ...]:
        return self.listen, self.regatta_listen

    def called_addresses(self) -> tuple[str, ...]:
        return tuple(self.coordinators)

    def check_exposure(self) -> None:
        super().check_exposure()
        is_plaintext = self.mirror_tls_ca_file is None and any(map(is_exposed, self.mirror_source))
        if is_plaintext and not self.allow_plaintext and self.source_token():
            raise ValueError(
                "mirror_token would be sent to another host without TLS: set mirror_tls_ca_file, or on a trusted "
                "network set allow_plaintext (FLOTTA_ALLOW_PLAINTEXT=true)"
            )

    @property
    def is_open_by_default(self) -> bool:
        """Whether `anonymous` has its implicit permissions at this gateway."""
        return self.allow_anonymous or not any(map(is_exposed, self.api_addresses()))

    def mirrors_table(self, name: str) -> bool:
        """Whether a table of the other cluster is to be mirrored. Armada has no namespaces."""
        if self.mirror_source_kind == ARMADA and is_of_namespace(name):
            return False
        patterns = (".*".join(map(re.escape, pattern.split("*"))) for pattern in self.mirror_tables)
        return any(re.fullmatch(pattern, name, re.DOTALL) for pattern in patterns)

    @property
    def mirrors_all(self) -> bool:
        """Whether all tables of another cluster are to be mirrored."""
        return bool(self.mirror_source) and "*" in self.mirror_tables

    def source_token(self) -> str:
        """The token to show now; empty if there is none. Raises ValueError for an unusable file."""
        token = trimmed(self.mirror_token.get_secret_value()) if self.mirror_token is not None else ""
        if not token and self.mirror_token_file is not None:
            try:
                token = secret_in(self.mirror_token_file)
            except ValueError as error:
                raise ValueError(f"mirror_token_file {error}") from error
        return for_metadata(token, "mirror_token")

    def source_tls(self) -> Tls | None:
        """Reads the files. Raises StartupError if they cannot be used."""
        try:
            return self._source_tls()
        except TlsError as error:
            raise StartupError(str(error)) from error

    def _source_tls(self) -> Tls | None:
        files = TlsFiles(
            cert_file=self.mirror_tls_cert_file,
            key_file=self.mirror_tls_key_file,
            ca_file=self.mirror_tls_ca_file,
            server_name=self.mirror_tls_server_name,
        )
        try:
            return client_tls(files)
        except TlsError as error:  # it names the settings for TLS inside the cluster
            raise TlsError(str(error).replace("tls_", "mirror_tls_")) from error


def _reached(listen: str, port: int) -> str:
    host, _ = split_address(listen)
    return join_address("localhost" if host in ("0.0.0.0", "::") else host, port)
