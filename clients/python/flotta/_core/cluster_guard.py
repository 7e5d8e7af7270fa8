"""Refuses all clusters but the fixtures' server, under the pytest setting `flotta_forbid_other_clusters`.

The state is in files, so that child processes share it, and an application that catches the error cannot hide it.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from io import FileIO  # a test may mock `open` and the methods of Path

from flotta.errors import InvalidArgumentError

FOLDER_VARIABLE = "_FLOTTA_TEST_GUARD"
ALLOWED_FILE = "allowed"  # one address a line
REFUSED_FILE = "refused"  # one message a line
folder = os.environ.get(FOLDER_VARIABLE, "")
"""Empty unless the setting is on."""


def allow(addresses: Iterable[str]) -> None:
    if folder:
        _append(ALLOWED_FILE, "\n".join(addresses))


def check(addresses: Iterable[str]) -> None:
    """Call this before connecting or sending to any of the addresses."""
    if not folder:
        return
    with FileIO(f"{folder}/{ALLOWED_FILE}") as file:
        allowed = file.readall().decode().splitlines()
    if others := ", ".join(address for address in addresses if address not in allowed):
        message = (
            f"flotta_forbid_other_clusters refused a call to {others}; make it in a test that has the fixture "
            "flotta_client, and give the client either no address or flotta_url"
        )
        _append(REFUSED_FILE, message)
        raise InvalidArgumentError(message)


def _append(name: str, text: str) -> None:
    with FileIO(f"{folder}/{name}", "a") as file:
        file.write(f"{text}\n".encode())
