"""What follows from a gateway's settings about the source of its cluster's mirrors."""

from __future__ import annotations

import re
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final, Literal

from flotta_cluster.namespaces import is_of_namespace
from flotta_runtime.config.secret_settings import for_metadata
from flotta_runtime.config.texts import secret_in, trimmed
from flotta_runtime.errors import StartupError
from flotta_runtime.tls.process_tls import Tls, TlsError, client_tls
from flotta_runtime.tls.tls_files import TlsFiles
from pydantic import SecretStr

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


class MirrorSettings:
    """The part of `GatewaySettings` that has these fields."""

    if TYPE_CHECKING:
        mirror_source: Sequence[str]
        mirror_source_kind: SourceKind
        mirror_spool_bytes_max: int
        mirror_tables: Sequence[str]
        mirror_token: SecretStr | None
        mirror_token_file: Path | None
        mirror_tls_ca_file: Path | None
        mirror_tls_cert_file: Path | None
        mirror_tls_key_file: Path | None
        mirror_tls_server_name: str | None

    def check_source(self) -> None:
        """Raise ValueError for settings that cannot work."""
        for name in _NEED_A_SOURCE:
            if not self.mirror_source and getattr(self, name) is not None:
                raise ValueError(f"mirror_source is missing: {name} has no effect without it")
        if not self.mirror_source and self.mirror_source_kind != FLOTTA:
            raise ValueError("mirror_source is missing: mirror_source_kind has no effect without it")
        if self.mirror_source_kind == ARMADA and self.source_token():
            raise ValueError("mirror_token has no effect: Armada's leaders take none from those who follow them")
        self._source_tls()
        self.source_token()

    @property
    def source_name(self) -> str:
        """The kind of the source and the addresses in `mirror_source`, in any order. Gateways with the same name divide
        the tables among them, so they need the same `mirror_tables`. A gateway with other addresses of the same cluster
        has another name, and copies tables that others copy already."""
        prefix = "" if self.mirror_source_kind == FLOTTA else f"{self.mirror_source_kind}://"
        return prefix + ",".join(sorted(self.mirror_source))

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
