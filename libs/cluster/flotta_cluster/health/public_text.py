"""Makes text fit for findings, which anybody who can reach a coordinator may read. Pure."""

from __future__ import annotations

import errno
import re
from os import strerror
from typing import Final

MASK: Final = "***"
SYSTEM_ERRORS: Final = sorted({strerror(number) for number in errno.errorcode}, key=len, reverse=True)
_URL_USER: Final = re.compile(r"(?<=://)\S*@")  # up to the last @, because a password may have one, or a slash
_URL_QUERY: Final = re.compile(r"(://[^\s?]*\?)\S+")


def system_error_note(text: str) -> str:
    """The operating system's error in a text, such as ` (Permission denied)`; empty if there is none. It is the only
    part of an arbitrary error that is known to have no secret and no user data."""
    return next((f" ({error})" for error in SYSTEM_ERRORS if error in text), "")


def mask_urls(text: str) -> str:
    """Masks the user, the password and the query of each URL."""
    return _URL_USER.sub(f"{MASK}@", _URL_QUERY.sub(rf"\1{MASK}", text))
