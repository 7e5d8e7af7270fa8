"""The paths of the console, which the API guards and links to."""

from typing import Final

PATH: Final = "/console"

LARGE_BODIES: Final = {f"{PATH}/edit-key": 18 << 20}
"""Paths whose requests may have larger bodies than others, and how many bytes: a value that is sent as a file."""


def sign_in_path(code: str) -> str:
    """The sign-in page for this code, relative to the admin service's address."""
    return f"{PATH[1:]}/sign-in?code={code}"


def is_below(path: str) -> bool:
    """Whether a path of the admin service is one of the console's."""
    return path == PATH or path.startswith(f"{PATH}/")
