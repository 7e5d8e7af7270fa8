"""Files with a secret that is made at its first use. Only their owner can read them."""

from __future__ import annotations

import os
import secrets
import tempfile
from contextlib import suppress
from pathlib import Path

from flotta_runtime import path_checks
from flotta_runtime.config.texts import secret_in
from flotta_runtime.errors import StartupError
from flotta_runtime.system import sync_file


def read_or_make(path: Path) -> str:
    """The secret in `path`, which is made with mode 0600 if it does not exist. Raises StartupError if others can read
    it."""
    try:
        if not path_checks.exists(path):
            _make(path)
    except OSError as error:
        raise StartupError(f"{path} cannot be created: {error.strerror}") from error
    return _read(path)


def _make(path: Path) -> None:
    """The file appears with its content, so processes that start together all read the secret of the first."""
    with tempfile.NamedTemporaryFile("w", encoding="ascii", dir=path.parent, prefix=f"{path.name}.") as file:
        file.write(secrets.token_urlsafe(32) + "\n")
        file.flush()
        sync_file(file.fileno())
        with suppress(FileExistsError):
            os.link(file.name, path)


def _read(path: Path) -> str:
    try:
        if path.stat().st_mode & 0o077:
            raise StartupError(f"{path} can be read by others; make it private with: chmod 600 {path}")
        return secret_in(path)
    except OSError as error:
        raise StartupError(f"{path} cannot be read: {error.strerror}") from None
    except ValueError as error:
        raise StartupError(f"{error}; if you delete the file, the next start creates a new one") from None
