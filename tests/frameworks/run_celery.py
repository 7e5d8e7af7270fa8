"""Celery's integration tests of tasks and canvases, with Flotta as the backend and Redis as the broker; then three
beats during fail-overs. CELERY_BACKEND=redis runs the integration tests with Redis as the backend, for comparison."""

from __future__ import annotations

import asyncio
import copy
import os
import shutil
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TYPE_CHECKING
from xml.etree import ElementTree

import beats_in_failovers
from redis_process import redis_server

from scripts.test_frameworks import Counts

if TYPE_CHECKING:
    from scripts.test_frameworks import Environment

CELERY = "celery==5.7.0"
SHARES = 5
LEFT_OUT = {
    "test_chord::test_redis_subscribed_channels_leak": "counts the Redis backend's subscriptions",
    "test_chord::test_chord_on_error": "reads the Redis backend's sorted set from Redis",
    "test_chord::test_error_propagates_from_chord": "fails with Redis too, and is marked so for `redis://` URLs",
    "test_task_redis_result_backend::test_asyncresult_forget_cancels_subscription": "expects a Redis subscription",
    "test_task_redis_result_backend::test_asyncresult_get_cancels_subscription": "expects a Redis subscription",
    "test_task_replacement::test_replaced_task_nesting_level_0": "clears its flag after the worker may have set it",
}
# These give 50 tasks two seconds, or the worker's log 10 ms, so they do not run beside the others.
ALONE = "(test_mutable_errback_called_by_chord_from_group_fail_multiple_on_body_failure or test_trace_log_arguments)"


def requirements(python: tuple[int, int]) -> list[str]:
    tools = ["pytest==9.2.0", "pytest-rerunfailures==16.7", "pytest-timeout==2.4.0"]
    return [CELERY, "kombu==5.7.0", "billiard==4.3.2", "redis==8.2.1", *tools]


def run(environment: Environment) -> Iterator[Counts]:
    yield integration_tests(environment)
    with redis_server() as port:
        asyncio.run(beats_in_failovers.check(environment, port))
    yield Counts("celery: three beats in fail-overs", passed=1)


def integration_tests(environment: Environment) -> Counts:
    source = environment.source(CELERY)
    with_redis = os.environ.get("CELERY_BACKEND") == "redis"
    left_out = {} if with_redis else LEFT_OUT

    def run_share(share: int, shares: int, selection: str) -> list[str]:
        own = copy.copy(environment)
        own.folder = environment.folder / f"share-{share + 1}-of-{shares}"
        # Away from the source's `celery` folder, so that the installed package is tested.
        shutil.copytree(source / "t", own.folder / "t", dirs_exist_ok=True)
        shutil.copy(source / "pyproject.toml", own.folder)
        with redis_server() as port:
            broker = f"redis://127.0.0.1:{port}"
            counts = own.pytest(
                "",
                *("-c", "pyproject.toml", "-p", "celery.contrib.pytest", "-p", "celery_plugin", "-k", selection),
                *("-q", "-rfER", "--tb=short", "--show-capture=no", "--disable-warnings"),
                *("t/integration/test_canvas.py", "t/integration/test_tasks.py"),
                TEST_BROKER=broker,
                TEST_BACKEND=broker if with_redis else f"redislike+{url}/celery",
                REDIS_HOST="127.0.0.1",
                REDIS_PORT=str(port),
                WORKER_LOGLEVEL="INFO",  # two tests read the worker's log
                SHARE=f"{share}/{shares}",
                LEFT_OUT=" ".join(left_out),
            )
        outcomes = _outcomes(own.folder / "report.xml")
        return [*outcomes, "failed"] if counts.failed and "failed" not in outcomes else outcomes  # pytest itself failed

    with environment.dev() as url, ThreadPoolExecutor(SHARES) as pool:
        totals = Counter(run_share(0, 1, ALONE))
        for outcomes in pool.map(lambda share: run_share(share, SHARES, f"not {ALONE}"), range(SHARES)):
            totals.update(outcomes)
    return Counts("celery: tasks and canvases", totals["passed"], totals["failed"], totals["skipped"], len(left_out))


def _outcomes(report: Path) -> list[str]:
    """One for each test. The report's own totals also count subtests and reruns."""
    outcomes = {}
    for case in ElementTree.parse(report).iter("testcase"):
        tags = {child.tag for child in case}
        outcome = "failed" if tags & {"failure", "error"} else "skipped" if "skipped" in tags else "passed"
        outcomes[case.get("classname"), case.get("name")] = outcome
    return list(outcomes.values())
