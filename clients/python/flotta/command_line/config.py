"""The configuration file of the command line, with addresses, keys and certificates. Example:

    gateway = ["db1:7000", "db2:7000"]
    coordinators = "db1:9001,db2:9001,db3:9001"
    admin = "https://db1:8089"
    admin_key_file = "/etc/flotta/admin-key"
    token_file = "/etc/flotta/token"
    tls_ca = "/etc/flotta/ca.pem"

The file is named by `--config` or FLOTTA_CONFIG. Otherwise it is `flotta/config.toml` in the user's configuration
directory, if that exists. Flags and the environment override it, except FLOTTA_DATA. Any TLS flag or variable
replaces all keys that begin with `tls_`. Paths in the file are relative to its folder.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

from flotta_runtime import path_checks
from flotta_runtime.config.texts import expanded, read_toml

KEYS = frozenset(
    {
        "gateway",
        "coordinators",
        "admin",
        "allow_plaintext",
        "admin_key",
        "admin_key_file",
        "token",
        "token_file",
        "tls_ca",
        "tls_cert",
        "tls_key",
        "tls_server_name",
    }
)
CONFIG_VARIABLE = "FLOTTA_CONFIG"
LISTS = ("gateway", "coordinators")


class EndpointError(ValueError):
    """An address, or a file that should have one, is wrong. The message says which, and how to correct it."""


@dataclass(frozen=True, slots=True)
class Config:
    """The command line's configuration file, with lists joined by commas. Empty if there is no file."""

    path: Path | None = None
    values: Mapping[str, str] = field(default_factory=dict)

    def get(self, key: str) -> str | None:
        return self.values.get(key)

    def file(self, key: str) -> Path | None:
        value = self.values.get(key)
        return None if value is None or self.path is None else self.path.parent / expand_home(value, str(self.path))


def load(named: Path | None, environ: Mapping[str, str]) -> Config:
    """The configuration in force. EndpointError if a named file is missing, or if the file is wrong."""
    wanted = named or environ.get(CONFIG_VARIABLE)
    path = expand_home(wanted, "--config" if named else CONFIG_VARIABLE) if wanted else user_file(environ)
    try:
        if not wanted and not path_checks.exists(path):
            return Config()
        content = read_toml(path)
    except FileNotFoundError as error:
        raise EndpointError(f"there is no file {path} ({'--config' if named else CONFIG_VARIABLE})") from error
    except OSError as error:
        raise EndpointError(f"{path} cannot be read: {error.strerror}") from error
    except ValueError as error:
        raise EndpointError(f"{path} is not TOML: {error}") from error
    return Config(path, {key: _text(path, key, value) for key, value in content.items()})


def expand_home(path: str | os.PathLike[str], source: str) -> Path:
    """A path in which `~` is replaced, if no shell did that. EndpointError names the source."""
    try:
        return expanded(path)
    except ValueError as error:
        raise EndpointError(f"{source}: {error}") from error


def user_file(environ: Mapping[str, str]) -> Path:
    base = environ.get("XDG_CONFIG_HOME") or str(Path(environ.get("HOME") or "~").expanduser() / ".config")
    return Path(base) / "flotta" / "config.toml"


def _text(path: Path, key: str, value: object) -> str:
    if key not in KEYS:
        import difflib

        near = difflib.get_close_matches(key, KEYS, 1)
        meant = f"did you mean {near[0]}?" if near else f"valid keys are {', '.join(sorted(KEYS))}"
        raise EndpointError(f"{path}: unknown key {key}; {meant}")
    if key == "allow_plaintext":
        if not isinstance(value, bool):
            raise EndpointError(f"{path}: {key} must be true or false, without quotes")
        return "true" if value else ""
    if isinstance(value, str):
        return value
    if isinstance(value, list) and key in LISTS and all(isinstance(item, str) for item in value):
        return ",".join(value)
    wanted = "a string or a list of strings" if key in LISTS else "a string"
    raise EndpointError(f"{path}: {key} must be {wanted}")
