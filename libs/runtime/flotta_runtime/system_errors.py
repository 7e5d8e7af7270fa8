"""Finds the operating system's error in a text. It is the only part of an arbitrary error that is known to have no
secret and no user data."""

from __future__ import annotations

import errno
import os
from typing import Final

SYSTEM_ERRORS: Final = sorted({os.strerror(number) for number in errno.errorcode}, key=len, reverse=True)


def system_error_note(text: str) -> str:
    """Such as ` (Permission denied)`; empty if there is none."""
    return next((f" ({error})" for error in SYSTEM_ERRORS if error in text), "")
