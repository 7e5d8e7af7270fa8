"""The settings that several services share. The settings of a single service are in the `settings` module of its
package, and `docs/reference/configuration.md` lists all.

`settings_load.py` reads them from flags, environment and a TOML file. A Settings object that is made directly
(`Settings(listen=…)`) reads none of these, and has no `host_defaults`, so tests and dev mode are deterministic.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any, ClassVar, NamedTuple, Self

from pydantic import BaseModel, ConfigDict, Field, SecretStr, field_validator, model_validator

from flotta_runtime.config.addresses import join_address, split_address
from flotta_runtime.config.secret_settings import for_metadata, read_secret
from flotta_runtime.config.setting_types import (
    DurationMs,
    ListenAddress,
    OptionalName,
    OptionalPath,
    OptionalUrl,
    Transport,
    env,
)
from flotta_runtime.config.texts import expanded, trimmed
from flotta_runtime.errors import StartupError
from flotta_runtime.logging import LogFormat, LogLevel
from flotta_runtime.security.loopback import is_exposed
from flotta_runtime.security.metrics_access import MetricsAccess
from flotta_runtime.tls.process_tls import Tls, TlsError, TlsFiles, TlsMode

HTTP_PORT_OFFSET = 10_000
COORDINATORS: Any = Field(
    default=("localhost:9001", "localhost:9002", "localhost:9003"),
    description="host:port of each coordinator. One reachable coordinator is enough. If they belong to different "
    "clusters, gateways, the admin service and new storage nodes do not start.",
    json_schema_extra=env("KVDB_COORDINATOR_GRPC_ADDRESS"),
)
"""The field `coordinators` of every service that is not one itself."""


class ProcessIdentity(NamedTuple):
    """How a process introduces itself in reports to the coordinators."""

    role: str
    name: str
    listen: str
    coordinators: tuple[str, ...]


class Settings(BaseModel):
    """Base of every service's settings. Subclasses set `service`, and add fields with a description each."""

    model_config = ConfigDict(extra="forbid", frozen=True, validate_default=True)
    service: ClassVar[str]

    log_level: LogLevel = Field(default="info", description="Minimum log level.")
    log_format: LogFormat = Field(
        default="auto", description="`json`, `console`, or `auto`: console on a terminal, JSON otherwise."
    )
    stop_timeout_ms: DurationMs = Field(
        default=5_000,
        description="Graceful shutdown timeout, in ms. After it, open requests are aborted. A service that "
        "is still running after twice this time exits with code 75.",
    )

    @classmethod
    def host_defaults(cls) -> dict[str, Any]:
        """Defaults that depend on the machine. For a service's own process, they replace those of the fields."""
        return {}

    def check_exposure(self) -> None:
        """Raises ValueError if a service's own process must not start, because it would expose secrets."""

    @field_validator("*")
    @classmethod
    def _home_is_known(cls, value: object) -> object:
        """Expands `~`, which no shell has done for paths from a file or a systemd unit."""
        return expanded(value) if isinstance(value, Path) else value


class TlsSettings(Settings):
    """Settings of a service that can use TLS. `Tls` checks the files."""

    tls_cert_file: OptionalPath = Field(
        default=None,
        description="PEM file with the certificate chain of this process. If set, the API uses TLS. The "
        "process also presents the chain on outgoing TLS connections. New connections use a valid replacement.",
        json_schema_extra=env("FLOTTA_TLS_CERT_FILE"),
    )
    tls_key_file: OptionalPath = Field(
        default=None,
        description="PEM file with the private key of `tls_cert_file`, without a passphrase.",
        json_schema_extra=env("FLOTTA_TLS_KEY_FILE"),
    )
    tls_client_ca_file: OptionalPath = Field(
        default=None,
        description="PEM file with CA certificates. If set, clients must present a certificate signed by one of them.",
        json_schema_extra=env("FLOTTA_TLS_CLIENT_CA_FILE"),
    )
    tls_credential_ca_file: OptionalPath = Field(
        default=None,
        description="PEM file with CA certificates. If set, clients of gateways and coordinators may present a "
        "certificate signed by one of them in place of a token. Not needed with `tls_client_ca_file`.",
    )
    tls_ca_file: OptionalPath = Field(
        default=None,
        description="PEM file with CA certificates. If set, connections to other services use TLS, and their "
        "certificates must be signed by one of these CAs.",
        json_schema_extra=env("FLOTTA_TLS_CA_FILE"),
    )
    tls_server_name: OptionalName = Field(
        default=None,
        description="Name that the certificates of other services must contain; unset: the host in their address.",
        json_schema_extra=env("FLOTTA_TLS_SERVER_NAME"),
    )
    tls_mode: TlsMode = Field(
        default="require",
        description="For turning TLS on or off in a running cluster. `allow`: accept TLS and plaintext, and connect to "
        "other services in plaintext. `prefer`: accept both, and connect with TLS. `require`: use only TLS.",
        json_schema_extra=env("FLOTTA_TLS_MODE"),
    )

    @model_validator(mode="after")
    def _tls_is_usable(self) -> Self:
        if files := self.tls_files():
            Tls(files)
        elif self.tls_mode != "require":
            raise ValueError(f"tls_cert_file is missing: tls_mode {self.tls_mode} has no effect without TLS files")
        return self

    def check_tls_both_ways(self) -> None:
        """For services that connect to their own kind. Raises ValueError if TLS is used only for incoming or only for
        outgoing connections."""
        if (self.tls_cert_file is None) != (self.tls_ca_file is None):
            missing = "tls_cert_file" if self.tls_cert_file is None else "tls_ca_file"
            raise ValueError(
                f"{missing} is missing: processes of this kind connect to each other, so TLS needs both settings"
            )

    def tls_files(self) -> TlsFiles:
        """The result counts as false if TLS is not used."""
        return TlsFiles(
            self.tls_cert_file,
            self.tls_key_file,
            self.tls_client_ca_file,
            self.tls_ca_file,
            self.tls_server_name,
            self.tls_credential_ca_file,
        )

    def tls(self) -> Tls | None:
        """Reads the files. A service calls this once, and keeps the object, which follows replaced files."""
        try:
            return Tls(files, self.tls_mode) if (files := self.tls_files()) else None
        except TlsError as error:
            raise StartupError(str(error)) from error


class TokenSettings(TlsSettings):
    """Settings of a service that sends the internal token to others."""

    internal_token: SecretStr | None = Field(
        default=None,
        description="Shared secret that the services of a cluster use to authenticate each other.",
        json_schema_extra=env("KVDB_INTERNAL_GRPC_TOKEN", "FLOTTA_INTERNAL_TOKEN")
        | {"chosen": "required, here or as `internal_token_file`"},
    )
    internal_token_file: OptionalPath = Field(
        default=None,
        description="File with the internal token; read if `internal_token` is unset or blank.",
        json_schema_extra=env("FLOTTA_INTERNAL_TOKEN_FILE"),
    )
    metrics_token: SecretStr | None = Field(
        default=None,
        description="Bearer token that /metrics requires. Without it or its file, a port that other hosts can reach "
        "serves no metrics, unless `allow_anonymous` is set.",
        json_schema_extra=env("FLOTTA_METRICS_TOKEN"),
    )
    metrics_token_file: OptionalPath = Field(
        default=None,
        description="File with the metrics token; read if `metrics_token` is unset or blank.",
        json_schema_extra=env("FLOTTA_METRICS_TOKEN_FILE"),
    )
    allow_plaintext: bool = Field(
        default=False,
        description="Start without a certificate although other hosts can reach the service, as in a service mesh. "
        "Secrets and data then cross the network unencrypted.",
        json_schema_extra=env("FLOTTA_ALLOW_PLAINTEXT"),
    )
    allow_anonymous: bool = Field(
        default=False,
        description="Serve clients without a token as on loopback, although other hosts can reach the service. They "
        "can read /metrics unless `metrics_token` is set, and use all tables at a gateway unless the cluster has "
        "stored other permissions for `anonymous`.",
        json_schema_extra=env("FLOTTA_ALLOW_ANONYMOUS"),
    )

    @model_validator(mode="after")
    def _token_is_there(self) -> Self:
        self.token()
        self._token_for_metrics()
        return self

    def metrics_access(self, listen: str) -> MetricsAccess:
        """Who may read /metrics on the HTTP port at this address."""
        return MetricsAccess(self._token_for_metrics(), is_open=self.allow_anonymous or not is_exposed(listen))

    def _token_for_metrics(self) -> str | None:
        """None: it is not set. A blank one is refused, so that an empty variable opens nothing."""
        if self.metrics_token is None and self.metrics_token_file is None:
            return None
        token = read_secret(
            self.metrics_token, "metrics_token", "FLOTTA_METRICS_TOKEN",
            self.metrics_token_file, "metrics_token_file", "FLOTTA_METRICS_TOKEN_FILE",
        )  # fmt: skip
        return for_metadata(token, "metrics_token")

    def token(self) -> str:
        token = read_secret(
            self.internal_token, "internal_token", "KVDB_INTERNAL_GRPC_TOKEN",
            self.internal_token_file, "internal_token_file", "FLOTTA_INTERNAL_TOKEN_FILE",
            "the secret that all services of the cluster share",
        )  # fmt: skip
        return for_metadata(token, "internal_token")

    def api_addresses(self) -> tuple[str | None, ...]:
        """The addresses on which the service receives secrets or data. None stands for a port that is turned off."""
        return ()

    def called_addresses(self) -> tuple[str, ...]:
        """The coordinators to which the service sends the internal token, unless `check_tls_both_ways` covers it."""
        return ()

    def check_exposure(self) -> None:
        exposed = [address for address in self.api_addresses() if is_exposed(address)]
        if exposed and self.tls_cert_file is None and not self.allow_plaintext:
            raise ValueError(
                f"other hosts can reach {exposed[0]}, and it has no TLS: set tls_cert_file, tls_key_file and "
                "tls_ca_file, or on a trusted network set allow_plaintext (FLOTTA_ALLOW_PLAINTEXT=true)"
            )
        far = [address for address in self.called_addresses() if is_exposed(address)]
        if exposed and far and self.tls_ca_file is None and not self.allow_plaintext:
            raise ValueError(
                f"the internal token would be sent to {far[0]} without TLS: set tls_ca_file, or on a trusted network "
                "set allow_plaintext (FLOTTA_ALLOW_PLAINTEXT=true)"
            )

    def process_identity(self) -> ProcessIdentity | None:
        """None: the process does not report, because it has no lasting name, or its coordinators are only defaults."""
        return None

    def uniform_values(self) -> dict[str, object]:
        """By name, the settings that all processes of this service should share. None of them is a secret."""
        return {}

    def risks(self) -> list[str]:
        """A sentence for each safeguard that these settings turn off. `flotta status` shows it."""
        return []


class GrpcSettings(TokenSettings):
    """Settings of a service with a gRPC port and a small HTTP port. Subclasses set the default of `listen`."""

    internal_token_also: SecretStr | None = Field(
        default=None,
        description="Second token that is accepted but never sent, for rotating the token without downtime.",
        json_schema_extra=env("FLOTTA_INTERNAL_TOKEN_ALSO"),
    )
    internal_token_also_file: OptionalPath = Field(
        default=None,
        description="File with the second token; read if `internal_token_also` is unset or blank.",
        json_schema_extra=env("FLOTTA_INTERNAL_TOKEN_ALSO_FILE"),
    )

    listen: ListenAddress = Field(
        default="0.0.0.0:0", description="host:port of the gRPC server; port 0 picks a free one."
    )
    transport: Transport = Field(default="native", json_schema_extra=env("FLOTTA_TRANSPORT"))
    http_listen: ListenAddress | None = Field(
        default=None,
        description="host:port for /livez, /readyz and /metrics; unset: the host of `listen`, with its port + 10000.",
    )
    http_tls: bool = Field(
        default=False,
        description="Whether the port of `http_listen` also uses TLS if the gRPC port does. Probes and Prometheus then "
        "need TLS, and a client certificate if `tls_client_ca_file` is set.",
        json_schema_extra=env("FLOTTA_HTTP_TLS"),
    )

    @model_validator(mode="after")
    def _second_token_is_usable(self) -> Self:
        self.tokens()
        return self

    def api_addresses(self) -> tuple[str | None, ...]:
        return (self.listen,)

    def tokens(self) -> tuple[str, ...]:
        """The valid internal tokens. The first is also the one that is sent."""
        given = trimmed(self.internal_token_also.get_secret_value()) if self.internal_token_also is not None else ""
        if not given and self.internal_token_also_file is None:
            return (self.token(),)
        second = read_secret(
            self.internal_token_also, "internal_token_also", "FLOTTA_INTERNAL_TOKEN_ALSO",
            self.internal_token_also_file, "internal_token_also_file", "FLOTTA_INTERNAL_TOKEN_ALSO_FILE",
        )  # fmt: skip
        return self.token(), for_metadata(second, "internal_token_also")

    @property
    def has_chosen_http_tls(self) -> bool:
        """If so, metrics without TLS are intended, and get no warning."""
        return "http_tls" in self.model_fields_set

    def http_address(self, grpc_port: int) -> str:
        """The address of the HTTP port, given the actual gRPC port. Port 0 (a free one) if `listen` has port 0, or if
        the sum exceeds the largest port."""
        if self.http_listen is not None:
            return self.http_listen
        host, configured = split_address(self.listen)
        port = grpc_port + HTTP_PORT_OFFSET if configured else 0
        return join_address(host, port if port <= 65535 else 0)


class TracedSettings(GrpcSettings):
    """Settings of a service that can report spans to a trace collector."""

    otlp_endpoint: OptionalUrl = Field(
        default=None,
        description="URL of an OpenTelemetry collector (OTLP over HTTP, such as http://localhost:4318/v1/traces) that "
        "receives spans of traced requests; unset: no spans.",
        json_schema_extra=env("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT"),
    )
