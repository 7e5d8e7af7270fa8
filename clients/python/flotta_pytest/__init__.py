"""Fixtures for programs that use Flotta: one real server for the run, and clean data for each test.

pytest loads this module in every project of the environment, so it is apart from `flotta` and imports it only on use.
"""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from flotta import Client

START_S = 120.0
STOP_S = 30.0
TIMEOUT_MS = 30_000  # test machines are often busy
_SERVER = """
import os, signal, threading
from flotta.cli import main
threading.Thread(target=lambda: (os.read(0, 1), os.kill(os.getpid(), signal.SIGTERM)), daemon=True).start()
main()
"""
"""The command line, which stops when its input ends: pytest may be killed before it cleans up."""
_OTHER_CLUSTERS = (
    *("FLOTTA_COORDINATORS", "FLOTTA_ADMIN", "FLOTTA_DATA", "FLOTTA_TOKEN", "FLOTTA_TOKEN_FILE"),
    *("PRIMATOMIC_ENDPOINT", "PRIMATOMIC_TOKEN"),
)


@pytest.fixture(scope="session")
def flotta_url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The URL of a `flotta dev` cluster on free ports, which runs for the whole test session."""
    from importlib.util import find_spec

    from flotta.local_cluster import look

    if find_spec("flotta_native") is None or find_spec("fastapi") is None:
        pytest.fail("Flotta's fixtures start a server: install flotta with the extra `server`", pytrace=False)
    folder = tmp_path_factory.mktemp("flotta")
    data, log_path = folder / "data", folder / "log"
    ports = ("--gateway-port", "0", "--admin-port", "0")
    # A developer's settings may name a real archive or mirror source, so only the functions are passed on.
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("FLOTTA_", "KVDB_"))}
    if functions := os.environ.get("FLOTTA_STORAGE_FUNCTIONS"):
        environment["FLOTTA_STORAGE_FUNCTIONS"] = functions
    with log_path.open("w") as log:
        command = [sys.executable, "-c", _SERVER, "dev", "--data", str(data), *ports]
        server = subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=log, stderr=log)
    try:
        end_s = time.monotonic() + START_S
        while "gateway" not in (addresses := look(data).addresses):
            if server.poll() is not None or time.monotonic() > end_s:
                pytest.fail(f"`flotta dev` did not start:\n{log_path.read_text()[-2000:]}", pytrace=False)
            time.sleep(0.02)
        yield f"flotta://{addresses['gateway']}"
    finally:
        try:
            server.communicate(timeout=STOP_S)
        finally:
            server.kill()


@pytest.fixture
def flotta_client(flotta_url: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[Client]:
    """A client for a cluster that contains only the empty table `default`. FLOTTA_URL points to that cluster during the
    test."""
    from flotta import Client

    for name in _OTHER_CLUSTERS:
        monkeypatch.delenv(name, raising=False)
    for name in ("FLOTTA_URL", "FLOTTA_GATEWAY"):  # Primatomic's client reads only the second
        monkeypatch.setenv(name, flotta_url)
    with Client(flotta_url, timeout_ms=TIMEOUT_MS) as client:
        for table in client.tables():
            if table.name != "default":
                client.drop_table(table.name)
            elif table.read_only or table.value_bytes_max or table.grow:
                grow = False if table.grow else None  # earlier releases do not know the option
                client.set_table_options(table.name, read_only=False, value_bytes_max=0, grow=grow)
            if table.name == "default" and table.leader_zone:
                client.set_table_options(table.name, leader_zone="")
        client.delete_range(count=False)
        yield client
