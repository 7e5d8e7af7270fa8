"""Loads the code for signed tokens only in a process that accepts them: its libraries take several MiB."""

from __future__ import annotations

from typing import TYPE_CHECKING

from flotta_runtime.security.credentials import Credentials
from flotta_runtime.security.signed_token_settings import SignedTokenSettings

if TYPE_CHECKING:
    from flotta_runtime.security.signed_tokens import SignedTokens


def load_signed_tokens(settings: SignedTokenSettings, credentials: Credentials) -> SignedTokens | None:
    """None if no signed tokens are accepted."""
    if settings.token_keys_file is None and settings.token_keys_url is None:
        return None
    from flotta_runtime.security.signed_tokens import SignedTokens

    return SignedTokens(settings, credentials)
