"""The admin service's S3 settings, which can also come from the standard AWS variables."""

from __future__ import annotations

from typing import ClassVar
from urllib.parse import urlsplit

from flotta_runtime.config.secret_settings import read_secret
from flotta_runtime.config.setting_types import OptionalName, OptionalPath, env
from flotta_runtime.config.settings import Settings
from flotta_runtime.config.texts import PEM_BYTES_MAX, read_text, trimmed
from pydantic import Field, SecretStr


class S3Settings(Settings):
    """The settings for archives in S3.

    They are checked only when an archive in S3 is used, since AWS variables may be there for other programs.
    """

    service: ClassVar[str] = "admin"

    s3_endpoint: OptionalName = Field(
        default=None,
        description="URL of the S3-compatible store for archives. If unset, Amazon S3 is used.",
        json_schema_extra=env("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"),
    )
    s3_region: OptionalName = Field(
        default=None,
        description="Region of the bucket. Required for Amazon S3.",
        json_schema_extra=env("AWS_REGION", "AWS_DEFAULT_REGION"),
    )
    s3_access_key_id: OptionalName = Field(
        default=None,
        description="S3 access key ID. The service never fetches keys from the instance metadata service.",
        json_schema_extra=env("AWS_ACCESS_KEY_ID"),
    )
    s3_access_key_id_file: OptionalPath = Field(
        default=None,
        description="File containing the access key ID; read for each request if `s3_access_key_id` is unset.",
    )
    s3_secret_access_key: SecretStr | None = Field(
        default=None, description="S3 secret access key.", json_schema_extra=env("AWS_SECRET_ACCESS_KEY")
    )
    s3_secret_access_key_file: OptionalPath = Field(
        default=None,
        description="File containing the secret key; read for each request if `s3_secret_access_key` is unset.",
    )
    s3_session_token: SecretStr | None = Field(
        default=None, description="Session token of a temporary access key.", json_schema_extra=env("AWS_SESSION_TOKEN")
    )
    s3_session_token_file: OptionalPath = Field(
        default=None,
        description="File containing the session token; read for each request if `s3_session_token` is unset.",
    )
    s3_timeout_ms: int = Field(
        default=60_000, ge=1_000, le=600_000, description="Timeout for one S3 request, which uploads up to 16 MiB."
    )
    s3_ca_file: OptionalPath = Field(
        default=None,
        description="PEM file with additional CAs to trust for the store's certificate.",
        json_schema_extra=env("AWS_CA_BUNDLE"),
    )

    def check_s3(self) -> None:
        """ValueError, with the setting's name, if something is missing or wrong."""
        endpoint = self.s3_endpoint
        if endpoint is not None:
            parts = urlsplit(endpoint)
            if parts.scheme not in ("http", "https") or not parts.hostname or parts.username or parts.query:
                raise ValueError("s3_endpoint must be a URL like https://s3.example.com")
        if self.s3_region is None and endpoint is None:
            raise ValueError(
                "s3_region is missing; set AWS_REGION, or AWS_ENDPOINT_URL for a store other than Amazon S3"
            )
        self.s3_key()
        self.s3_ca()

    def s3_key(self) -> tuple[str, str, str | None]:
        """The key's id, secret and session token, as their files hold them now. ValueError if one is missing."""
        key_id = self._secret("access_key_id", SecretStr(self.s3_access_key_id) if self.s3_access_key_id else None)
        secret = self._secret("secret_access_key", self.s3_secret_access_key)
        token = self.s3_session_token
        has_token = self.s3_session_token_file is not None or (token is not None and trimmed(token.get_secret_value()))
        return key_id, secret, self._secret("session_token", token) if has_token else None

    def s3_ca(self) -> str | None:
        """PEM. ValueError if the file cannot be read."""
        if self.s3_ca_file is None or self.s3_endpoint is None:
            return None
        try:
            return read_text(self.s3_ca_file, PEM_BYTES_MAX)
        except (OSError, UnicodeDecodeError) as error:
            raise ValueError(f"s3_ca_file {self.s3_ca_file} cannot be read: {error}") from error

    def _secret(self, name: str, given: SecretStr | None) -> str:
        file_name = f"s3_{name}_file"
        return read_secret(
            given, f"s3_{name}", f"AWS_{name.upper()}",
            getattr(self, file_name), file_name, f"FLOTTA_ADMIN_{file_name.upper()}", "its value",
        )  # fmt: skip
