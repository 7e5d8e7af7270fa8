"""Secrets of a local cluster, made once and kept in its data directory. Only their owner can read them."""

from __future__ import annotations

import os
import secrets
from pathlib import Path

from flotta_runtime.config.texts import secret_in
from flotta_runtime.errors import StartupError
from flotta_runtime.system import sync_file

TOKEN_FILE = "internal-grpc-token"
API_KEY_FILE = "admin-api-key"


def read_or_make(path: Path) -> str:
    """The secret in `path`, which is made with mode 0600 if it does not exist. Raises StartupError if others can read
    it."""
    try:
        handle = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    except FileExistsError:
        return _read(path)
    except OSError as error:
        raise StartupError(f"{path} cannot be created: {error.strerror}") from error
    secret = secrets.token_urlsafe(32)
    with os.fdopen(handle, "w", encoding="ascii") as file:
        file.write(secret + "\n")
        file.flush()
        sync_file(file.fileno())
    return secret


def _read(path: Path) -> str:
    try:
        if path.stat().st_mode & 0o077:
            raise StartupError(f"{path} can be read by others; make it private with: chmod 600 {path}")
        return secret_in(path)
    except OSError as error:
        raise StartupError(f"{path} cannot be read: {error.strerror}") from None
    except ValueError as error:
        raise StartupError(f"{error}; if you delete the file, the next start creates a new one") from None
