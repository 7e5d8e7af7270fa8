"""Generates secrets, and decides what each step of a rotation does to a machine's keyring.

Invariant: two machines that are at most one step apart accept each other's secrets.
"""

from __future__ import annotations

from datetime import UTC, datetime
from secrets import token_hex, token_urlsafe

from flotta_runtime.errors import StartupError

from flotta_server.certificates import create_ca
from flotta_server.records import Keyring, NewSecrets, Secrets


def generate_secrets(*, with_ca: bool) -> Secrets:
    secrets_id = token_hex(8)
    return Secrets(
        secrets_id=secrets_id,
        ca=create_ca(secrets_id, datetime.now(UTC)) if with_ca else None,
        internal_token=token_urlsafe(32),
        admin_key=token_urlsafe(32),
        operator_token=f"flotta_{token_urlsafe(32)}",
    )


def trust(keyring: Keyring, new: NewSecrets) -> Keyring:
    if new.secrets == keyring.current:
        if keyring.previous is None:
            raise StartupError(
                "--secrets: the file is from a finished rotation: write a new one with `flotta server rotate create`"
            )
        return keyring
    if keyring.previous is not None:
        raise StartupError("another rotation is in progress: run `flotta server rotate finish` first")
    if new.replaces != keyring.current.secrets_id:
        raise StartupError("--secrets: the file is from another cluster, or from an earlier rotation")
    return Keyring(current=keyring.current, upcoming=new.secrets)


def switch(keyring: Keyring) -> Keyring:
    if keyring.previous is not None:
        return keyring
    if keyring.upcoming is None:
        raise StartupError("this machine has no new secrets: run `flotta server rotate trust` first")
    return Keyring(current=keyring.upcoming, previous=keyring.current)


def finish(keyring: Keyring) -> Keyring:
    if keyring.upcoming is not None:
        raise StartupError("this machine still uses the old secrets: run `flotta server rotate switch` first")
    return Keyring(current=keyring.current)


def accepts(version: str, secrets: Secrets) -> bool:
    """Whether a machine with this `Keyring.version` accepts the secrets."""
    return secrets.secrets_id in version.split(",")


def presents(version: str, secrets: Secrets) -> bool:
    return secrets.secrets_id == version.partition(",")[0]
