"""The settings for signed tokens. They are apart from `signed_tokens.py`, whose libraries few processes need."""

from __future__ import annotations

from pydantic import Field

from flotta_runtime.config.setting_types import OptionalName, OptionalPath, OptionalUrl
from flotta_runtime.config.settings import Settings


class SignedTokenSettings(Settings):
    """Which signed tokens are accepted."""

    token_keys_file: OptionalPath = Field(
        default=None,
        description="File with the keys that may sign tokens (JWT): a JWK set, or one public key in PEM. A "
        "replaced file is read within seconds.",
    )
    token_keys_url: OptionalUrl = Field(
        default=None,
        description="URL of a JWK set with such keys. It is read every five minutes, and when a token needs an "
        "unknown key. Redirects are not followed.",
    )
    token_audience: OptionalName = Field(
        default=None, description="Audience that signed tokens must name in `aud`; unset: tokens must have no `aud`."
    )
    token_issuer: OptionalName = Field(
        default=None, description="Issuer that signed tokens must name in `iss`; unset: any."
    )
    token_leeway_ms: int = Field(
        default=30_000,
        ge=0,
        le=600_000,
        description="Maximum clock skew between this process and the token issuer, in ms.",
    )
