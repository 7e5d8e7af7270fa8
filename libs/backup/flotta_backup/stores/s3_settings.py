"""How the admin service reaches an S3 store: settings, which are also the usual AWS variables."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import ClassVar, Final
from urllib.parse import urlsplit

from flotta_runtime.config.secret_settings import read_secret
from flotta_runtime.config.setting_types import OptionalName, OptionalPath, env
from flotta_runtime.config.settings import Settings
from flotta_runtime.config.texts import read_text
from pydantic import Field, SecretStr

ANY_REGION: Final = "us-east-1"
"""What stores other than Amazon's expect, if they have no regions."""


@dataclass(frozen=True, slots=True)
class S3Access:
    """`endpoint` None: Amazon's. `authorities`: PEM."""

    endpoint: str | None
    region: str
    key_id: str
    secret: str = field(repr=False)
    token: str | None = field(repr=False)
    authorities: str | None = field(repr=False)


class S3Settings(Settings):
    """They are checked only when an archive in S3 is used, since AWS variables may be there for other programs."""

    service: ClassVar[str] = "admin"

    s3_endpoint: OptionalName = Field(
        default=None,
        description="URL of the S3 store for archives; unset: Amazon's.",
        json_schema_extra=env("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"),
    )
    s3_region: OptionalName = Field(
        default=None,
        description="Region of the bucket. Amazon's store needs it.",
        json_schema_extra=env("AWS_REGION", "AWS_DEFAULT_REGION"),
    )
    s3_access_key_id: OptionalName = Field(
        default=None,
        description="Id of the access key for S3. The service never asks the machine's metadata address for a key.",
        json_schema_extra=env("AWS_ACCESS_KEY_ID"),
    )
    s3_secret_access_key: SecretStr | None = Field(
        default=None, description="The secret of this access key.", json_schema_extra=env("AWS_SECRET_ACCESS_KEY")
    )
    s3_secret_access_key_file: OptionalPath = Field(
        default=None, description="File with this secret; read if `s3_secret_access_key` is unset or blank."
    )
    s3_session_token: SecretStr | None = Field(
        default=None, description="Session token of a temporary access key.", json_schema_extra=env("AWS_SESSION_TOKEN")
    )
    s3_ca_file: OptionalPath = Field(
        default=None,
        description="PEM file with authorities that may also have signed the store's certificate.",
        json_schema_extra=env("AWS_CA_BUNDLE"),
    )

    def s3_access(self) -> S3Access:
        """ValueError, with the setting's name, if something is missing or wrong."""
        endpoint = self.s3_endpoint
        if endpoint is not None:
            parts = urlsplit(endpoint)
            if parts.scheme not in ("http", "https") or not parts.hostname or parts.username or parts.query:
                raise ValueError("s3_endpoint must be a URL like https://s3.example.com")
        if self.s3_region is None and endpoint is None:
            raise ValueError(
                "s3_region is missing; set AWS_REGION, or AWS_ENDPOINT_URL for another store than Amazon's"
            )
        if self.s3_access_key_id is None:
            raise ValueError("s3_access_key_id is missing; set AWS_ACCESS_KEY_ID")
        secret = read_secret(
            self.s3_secret_access_key, "s3_secret_access_key", "AWS_SECRET_ACCESS_KEY",
            self.s3_secret_access_key_file, "s3_secret_access_key_file", "FLOTTA_ADMIN_S3_SECRET_ACCESS_KEY_FILE",
        )  # fmt: skip
        token = self.s3_session_token.get_secret_value().strip() if self.s3_session_token is not None else ""
        try:
            authorities = read_text(self.s3_ca_file) if self.s3_ca_file is not None and endpoint is not None else None
        except (OSError, UnicodeDecodeError) as error:
            raise ValueError(f"s3_ca_file {self.s3_ca_file} cannot be read: {error}") from error
        region = self.s3_region or ANY_REGION
        return S3Access(endpoint, region, self.s3_access_key_id, secret, token or None, authorities)
