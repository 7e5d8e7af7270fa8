"""Secrets that are in a setting, or in a file that another setting names."""

from __future__ import annotations

from pathlib import Path

from pydantic import SecretStr

from flotta_runtime.config.texts import secret_in, trimmed


def for_metadata(token: str, name: str) -> str:
    """Returns `token` if request metadata can carry it. Raises ValueError otherwise."""
    if not token.isascii() or not token.isprintable():
        raise ValueError(f"{name} must be printable ASCII, because it is sent in request metadata")
    return token


def read_secret(
    given: SecretStr | None,
    name: str,
    variable: str,
    file: Path | None,
    file_name: str,
    file_variable: str,
    what: str = "a secret",
) -> str:
    """The secret in the setting `given` or, if that is unset or blank, in `file`. Raises ValueError, which names
    settings and variables, if there is none."""
    secret = trimmed(given.get_secret_value()) if given is not None else ""
    if secret:
        return secret
    if file is None:
        state = "missing" if given is None else "empty"
        raise ValueError(f"{name} is {state}; set {variable} to {what}, or {file_variable} to a file that holds it")
    try:
        return secret_in(file)
    except ValueError as error:
        raise ValueError(f"{file_name} {error}") from error
