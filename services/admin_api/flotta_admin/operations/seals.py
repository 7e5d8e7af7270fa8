"""Encrypted values that only this cluster's admin services can create and read: sessions, notices, tokens and codes."""

from __future__ import annotations

import hmac
from base64 import b32encode, urlsafe_b64encode
from collections.abc import Iterable
from typing import Final, Literal

from cryptography.fernet import Fernet, InvalidToken
from flotta_runtime.clock import Clock

SIGNATURE_CHARS: Final = 26

Use = Literal["code", "notice", "sign-in", "token"]


class Seals:
    """Encrypts and signs values that only this cluster's admin services can read.

    All admin services with the same admin keys and internal token accept each other's texts.
    """

    def __init__(self, api_key: str, internal_token: str, clock: Clock) -> None:
        self._internal_token = internal_token
        self._clock = clock
        self.use_keys([api_key])

    def use_keys(self, api_keys: Iterable[str]) -> None:
        """Texts that were sealed under another set of keys become invalid, so no session outlives its key."""
        keys = "\n".join(sorted(api_keys)).encode()
        # An API key can be short. Without the second secret, it could be brute-forced from a sealed text.
        self._secret = hmac.digest(self._internal_token.encode(), b"flotta console\0" + keys, "sha256")
        self._fernet = Fernet(urlsafe_b64encode(self._secret))
        self.cluster = hmac.digest(self._secret, b"name", "sha256").hex()[:8]
        """Differs between clusters. Browsers send a cookie to all ports of a host, so names of cookies need it."""

    def seal(self, use: Use, text: str) -> str:
        """Only `open` with the same `use` gives the text back: a notice, whose text others may choose, is never taken
        for a session."""
        return self._fernet.encrypt_at_time(f"{use}\0{text}".encode(), self._now_s()).decode()

    def open(self, use: Use, sealed: str, valid_s: int) -> str | None:
        """The text; None if it was sealed more than `valid_s` ago, for another use, or not by this cluster."""
        try:
            content = self._fernet.decrypt_at_time(sealed, valid_s, self._now_s()).decode()
        except (InvalidToken, ValueError):  # ValueError: letters that are not ASCII
            return None
        sealed_use, _, text = content.partition("\0")
        return text if sealed_use == use else None

    def signature(self, code: str) -> str:
        """The signature of a sign-in code."""
        digest = hmac.digest(self._secret, b"one-time code\0" + code.encode(), "sha256")
        return b32encode(digest)[:SIGNATURE_CHARS].decode().lower()

    def _now_s(self) -> int:
        return self._clock.wall_ms() // 1000
