"""Options and settings that all tests share."""

import gc
import os
from collections.abc import Generator, Iterator
from typing import Any

import pytest
from flotta_runtime.logging import configure

from scripts.generate import sync_client
from tests.harness.plugins.worker_scheduling import WorkerScheduling, start_long_groups_first

sync_client.generate()  # before a plugin or a test imports it

pytest_plugins = [
    f"tests.harness.plugins.{name}"
    for name in (
        "cpu_times",
        "guide_steps",
        "halves",
        "property_profiles",
        "repeated_timeout",
        "suite_markers",
        "system_marker",
    )
]
collect_ignore = ["campaigns"]  # each has its own make target
MEMORY = "/dev/shm"
MEMORY_BYTES_MIN = 4 << 30

# A failed assertion in a support module shows its values, as one in a test does.
pytest.register_assert_rewrite("tests.unit", "tests.integration", "tests.e2e")


def pytest_configure(config: pytest.Config) -> None:
    configure()  # logs go where those of the services go, whichever test comes first
    from tests.harness.cluster import process_cluster
    from tests.harness.processes import process_pool

    process_cluster.PROCESS_POOL = process_pool.ProcessPool()
    has_workers = config.getoption("numprocesses", None) and not hasattr(config, "workerinput")
    if has_workers and not _is_measured(config):
        process_cluster.PROCESS_POOL.share()
    if config.getoption("markexpr") in ("fast", "full", "not system"):
        _keep_files_in_memory()


def pytest_collection_finish(session: pytest.Session) -> None:
    """Measurements follow a worker's descendants, so it needs its own fork servers. Their start is no test's cost."""
    from tests.harness.cluster import process_cluster

    if _is_measured(session.config):
        process_cluster.PROCESS_POOL.share()


def _is_measured(config: pytest.Config) -> bool:
    return bool(config.getoption("--cpu-times"))


def _keep_files_in_memory() -> None:
    """Saves the time of fsync. Power cuts are tested by the simulators, and by system tests on disks of their own."""
    if "TMPDIR" not in os.environ and os.access(MEMORY, os.W_OK):
        space = os.statvfs(MEMORY)
        if space.f_bavail * space.f_frsize >= MEMORY_BYTES_MIN and not space.f_flag & os.ST_NOEXEC:
            os.environ.setdefault("PYTEST_DEBUG_TEMPROOT", MEMORY)


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if hasattr(config, "workerinput"):
        start_long_groups_first(items)


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Modules and tests live to the end, so the garbage collector need not look at them: that costs an eighth of the
    time."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.set_threshold(50_000, 20, 20)
        gc.enable()


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> Any:
    return WorkerScheduling(config, log)


@pytest.fixture
def without_gc() -> Iterator[None]:
    """For tests that inject exceptions. Python drops one that arrives in a finalizer of another test's garbage."""
    gc.disable()
    yield
    gc.enable()


@pytest.fixture
def behind_a_web_proxy(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """The environment names a proxy for the web, which refuses everybody."""
    from tests.harness.network.web_proxy import web_proxy

    with web_proxy() as variables:
        for name, value in variables.items():
            monkeypatch.setenv(name, value)
        yield
