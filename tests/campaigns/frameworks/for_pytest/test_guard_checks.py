"""A user's tests, which tests/e2e/frameworks/test_pytest_fixtures.py runs while other clusters are forbidden.

Those named `test_refused…` hide their errors, and must fail nevertheless.
"""

import asyncio
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from unittest.mock import patch

import flotta
import pytest
from flotta import cli, primatomic
from flotta.contrib.cachelib import FlottaCache

OTHER = os.environ["FLOTTA_GATEWAY"]
client = flotta.Client()


def run_command(*words):
    with patch("sys.argv", ["flotta", *words]), pytest.raises(SystemExit) as raised:
        cli.main()
    return raised.value.code


def ping_in_child(address):
    return subprocess.call([sys.executable, "-c", f"import flotta; flotta.Client({address!r}).ping()"])


def take_lock():
    """Closing the client waits for the background release that follows a failed acquisition."""
    with flotta.Client(OTHER) as other, other.lock("a"):
        pass


CALLS = {
    "async": lambda: asyncio.run(flotta.AsyncClient(OTHER).get("a")),
    "failover": lambda: flotta.Client(os.environ["FLOTTA_GATEWAY"], OTHER).get("a"),
    "watch": lambda: flotta.Client(OTHER).watch().__enter__(),
    "lock": take_lock,
    "primatomic": lambda: primatomic.Client(endpoint=OTHER).list_keys("shop"),
    "adapter": lambda: FlottaCache(f"flotta://{OTHER}/cache").get("a"),
    "thread": lambda: ThreadPoolExecutor().submit(flotta.Client(OTHER).ping).result(),
    "child": lambda: ping_in_child(OTHER),
    "get": lambda: run_command("get", "a", "--gateway", OTHER),
    "status": lambda: run_command("status", "--coordinators", OTHER),
    "watch-map": lambda: run_command("watch-map", "--coordinators", OTHER),
    "admin": lambda: run_command("ops", "--admin", f"http://{OTHER}"),
}


@pytest.mark.parametrize("name", CALLS)
def test_refused(flotta_client, name):
    with suppress(Exception):
        CALLS[name]()


def test_refused_without_the_fixture():
    with suppress(Exception), patch("pathlib.Path.open"), patch("builtins.open"):
        client.put("a", "1")


def test_own_server_is_allowed(flotta_client, flotta_url):
    client.put("a", "1")
    with patch("pathlib.Path.read_text", return_value="{}"):
        assert client.get("a").value == b"1"
    assert ping_in_child(flotta_url) == 0
    assert not run_command("get", "a")
    assert not run_command("nodes")
    assert not run_command("ops")
