"""Fixtures for programs that use Flotta: one real server for the run, and clean data for each test.

pytest loads this module in every project of the environment, so it is outside `flotta` and imports it only on use.
"""

from __future__ import annotations

import inspect
import os
import platform
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from flotta import Client

    from flotta_pytest._cleanup import Cleaner
    from flotta_pytest._guard import GuardPlugin

START_S = 120.0
STOP_S = 30.0
TIMEOUT_MS = 30_000  # test machines are often busy
_SERVER = """
import faulthandler, os, signal, threading
faulthandler.enable()
faulthandler.register(signal.SIGUSR1, chain=True)
from flotta.cli import main
threading.Thread(target=lambda: (os.read(0, 1), os.kill(os.getpid(), signal.SIGTERM)), daemon=True).start()
main()
"""
"""The command line, which stops when its input ends: pytest may be killed before it cleans up. SIGUSR1 makes it print
its stacks and exit."""
_OTHER_CLUSTERS = (
    *("FLOTTA_COORDINATORS", "FLOTTA_ADMIN", "FLOTTA_TOKEN", "FLOTTA_TOKEN_FILE"),
    *("FLOTTA_TLS_CA_FILE", "FLOTTA_TLS_CERT_FILE", "FLOTTA_TLS_KEY_FILE", "FLOTTA_TLS_SERVER_NAME"),
    *("PRIMATOMIC_ENDPOINT", "PRIMATOMIC_TOKEN"),
)
_GUARD = "flotta_forbid_other_clusters"
_REDIRECT = pytest.StashKey[partial[None]]()  # present during a test that uses the server


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--flotta-url", help="an empty, running server for Flotta's fixtures, which delete all its data")
    text = "forbid calls to other Flotta clusters: true in all tests, false in none; by default, with Flotta's fixtures"
    parser.addini(_GUARD, text, "bool", None)


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    """Start the guard before `conftest.py` imports the application. pytest skips this if that file loads the plugin."""
    pytest_configure(early_config)


def pytest_configure(config: pytest.Config) -> None:
    if config.getini(_GUARD) is True and not config.pluginmanager.has_plugin(_GUARD):
        from flotta_pytest._guard import GuardPlugin

        guard = GuardPlugin(config)
        guard.enable_for_run()
        config.pluginmanager.register(guard, _GUARD)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    """Redirect clients before any other fixture runs, even one that is autouse or has a wider scope."""
    names = getattr(item, "fixturenames", [])
    if "flotta_url" in names and names[0] != "_flotta_redirect":
        names.insert(0, "_flotta_redirect")


@pytest.hookimpl(hookwrapper=True)
def pytest_fixture_setup(request: pytest.FixtureRequest) -> Generator[None, object, None]:
    """A fixture that was set up on the test server is also torn down there, although it outlives the test."""
    redirect = None if request.scope == "function" else request.config.stash.get(_REDIRECT, None)
    if redirect:
        request.addfinalizer((patch := pytest.MonkeyPatch()).undo)
    yield
    if redirect:
        request.addfinalizer(partial(redirect, patch))  # finalizers run in reverse order


@pytest.fixture(scope="session")
def _flotta_folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("flotta")


@pytest.fixture(scope="session")
def _flotta_guard(pytestconfig: pytest.Config) -> GuardPlugin:
    from flotta_pytest._guard import GuardPlugin

    guard: GuardPlugin | None = pytestconfig.pluginmanager.get_plugin(_GUARD)
    if guard is None:
        guard = GuardPlugin(pytestconfig)
        pytestconfig.pluginmanager.register(guard, _GUARD)
    return guard


@pytest.fixture(scope="session")
def flotta_url(pytestconfig: pytest.Config, _flotta_folder: Path, _flotta_guard: GuardPlugin) -> Iterator[str]:
    """The URL of the session's server: that of `--flotta-url`, or else a `flotta dev` cluster on free ports."""
    url = pytestconfig.getoption("flotta_url")
    if url and getattr(pytestconfig, "workerinput", {}).get("workercount", 1) > 1:
        pytest.fail("--flotta-url allows only one pytest-xdist worker, since each empties the server", pytrace=False)
    allow = _flotta_guard.allow
    yield from _borrow_server(url, allow) if url else _run_server(_flotta_folder, allow)


@pytest.fixture
def _flotta_redirect(
    flotta_url: str, _flotta_folder: Path, _flotta_guard: GuardPlugin, pytestconfig: pytest.Config
) -> Iterator[pytest.MonkeyPatch]:
    guard = None if pytestconfig.getini(_GUARD) is False else _flotta_guard
    pytestconfig.stash[_REDIRECT] = redirect = partial(_redirect_clients, flotta_url, _flotta_folder, guard)
    try:
        with pytest.MonkeyPatch.context() as patch:  # not the `monkeypatch` fixture, which a test may undo
            redirect(patch)
            yield patch
    finally:
        del pytestconfig.stash[_REDIRECT]


@pytest.fixture(scope="session")
def flotta_schema() -> Callable[[Client], object] | None:
    """Override this fixture to return a function that creates your tables and indexes with the client it is given.
    `flotta_client` then keeps them between tests, and only resets their rows."""
    return None


@pytest.fixture(scope="session")
def _flotta_cleaner() -> Cleaner:
    from flotta_pytest._cleanup import Cleaner

    return Cleaner()


@pytest.fixture
def flotta_client(
    flotta_url: str,
    _flotta_redirect: pytest.MonkeyPatch,
    _flotta_cleaner: Cleaner,
    flotta_schema: Any,
) -> Iterator[Client]:
    """A client for a cluster that contains only the empty table `default`, and what `flotta_schema` creates. During the
    test, all clients without an explicit address use that cluster, and calls to any other cluster fail the test."""
    from flotta import Client

    from flotta_pytest._factory import renew_salt

    if flotta_schema is not None and (not callable(flotta_schema) or inspect.iscoroutinefunction(flotta_schema)):
        pytest.fail("flotta_schema must return a plain (not async) function that takes a Client", pytrace=False)
    renew_salt(_flotta_redirect)
    with Client(flotta_url, timeout_ms=TIMEOUT_MS) as client:
        _flotta_cleaner.reset(client, flotta_schema)
        yield client


def _redirect_clients(url: str, folder: Path, guard: GuardPlugin | None, patch: pytest.MonkeyPatch) -> None:
    from flotta.urls import parse_url

    from flotta_pytest._factory import redirect_to

    redirect_to(patch, url)
    if guard is not None:
        guard.enable(patch)
    for name in _OTHER_CLUSTERS:
        patch.delenv(name, raising=False)
    patch.setenv("FLOTTA_URL", url)
    patch.setenv("FLOTTA_GATEWAY", parse_url(url).hosts)  # Primatomic's client reads no URL
    if token := parse_url(url).token:
        patch.setenv("PRIMATOMIC_TOKEN", token)
    # The command line would take the admin address from the user's configuration, or use the default port.
    patch.setenv("FLOTTA_CONFIG", os.devnull)
    patch.setenv("FLOTTA_DATA", str(folder / "data"))


def _borrow_server(url: str, allow: Callable[[Iterable[str]], None]) -> Iterator[str]:
    from flotta import Client, FlottaError
    from flotta._core.fixtures import isolation
    from flotta.urls import client_url

    from flotta_pytest._cleanup import delete_all_data

    with ExitStack() as stack:
        try:
            client = stack.enter_context(Client(url, token=client_url(url).token or "", timeout_ms=TIMEOUT_MS))
            allow(isolation.addresses_in(url).split(","))
            has_data = any(table.name != "default" for table in client.tables()) or list(client.scan(limit=1))
        except FlottaError as error:  # a traceback would reveal the token
            raise pytest.fail.Exception(f"--flotta-url: {error}", pytrace=False) from None
        if has_data:
            pytest.fail("--flotta-url: the server has data, which tests would delete; use an empty one", pytrace=False)
        yield url
        delete_all_data(client)


def _run_server(folder: Path, allow: Callable[[Iterable[str]], None]) -> Iterator[str]:
    from importlib.util import find_spec

    if platform.system() == "Windows":
        pytest.fail("Flotta's fixtures need --flotta-url on Windows: run a server in WSL or a container", pytrace=False)
    if find_spec("flotta_native") is None or find_spec("fastapi") is None:
        pytest.fail("Flotta's fixtures need a server: install the extra `server`, or pass --flotta-url", pytrace=False)
    data = folder / "data"
    log_path = folder / "log"
    ports = ("--gateway-port", "0", "--admin-port", "0", "--regatta-port", "0")
    # A developer's settings may name a real archive or mirror source, so only the functions are passed on.
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("FLOTTA_", "KVDB_"))}
    if functions := os.environ.get("FLOTTA_STORAGE_FUNCTIONS"):
        environment["FLOTTA_STORAGE_FUNCTIONS"] = functions
    with log_path.open("w") as log:
        command = [sys.executable, "-c", _SERVER, "dev", "--data", str(data), *ports]
        server = subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=log, stderr=log)
    try:
        addresses = _wait_for_addresses(server, data, log_path)
        allow([addresses["gateway"], addresses["coordinators"], addresses["admin"]])
        yield f"flotta://{addresses['gateway']}"
    finally:
        try:
            server.communicate(timeout=STOP_S)
        finally:
            server.kill()


def _wait_for_addresses(server: subprocess.Popen[bytes], data: Path, log_path: Path) -> Mapping[str, str]:
    from flotta.local_cluster import look

    start_s = time.monotonic()
    interruption = ""
    try:
        while server.poll() is None and time.monotonic() <= start_s + START_S:
            if "gateway" in (addresses := look(data).addresses):
                return addresses
            time.sleep(0.02)
    except pytest.fail.Exception as error:  # from the signal handler of pytest-timeout
        interruption = f"{error}\n"
    pytest.fail(interruption + _abort_start(server, log_path, time.monotonic() - start_s), pytrace=False)


def _abort_start(server: subprocess.Popen[bytes], log_path: Path, waited_s: float) -> str:
    """End the server if it still runs, and return why it did not start."""
    if server.returncode is None:
        reason = f"it was not ready after {waited_s:.0f} s"
        if sys.platform != "win32":
            server.send_signal(signal.SIGUSR1)
        with suppress(subprocess.TimeoutExpired):
            server.wait(STOP_S)
        server.kill()
    elif server.returncode < 0:
        reason = f"it was ended by signal {-server.returncode} ({signal.strsignal(-server.returncode)})"
    else:
        reason = f"it exited with code {server.returncode}"
    log = log_path.read_text(errors="replace")[-8000:] or "(empty)"
    return f"`flotta dev` did not start: {reason}. The end of {log_path}:\n{log}"
