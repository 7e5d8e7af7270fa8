"""The rows and log lines of `flotta worker` for each outcome of a job. One run of the worker serves all tests."""

import re

import pytest

from tests.harness.cluster.dev_process import dev
from tests.harness.queues.worker_site import worker_site

HOSTILE = "\x1b[2J%s\nforged\u2028line"
DONE = ("pass", "count", "enqueue", "children", "succeed", "coroutine")
DEAD = ("bury", "exit", "generator", "fail", "undecodable")
OUTCOMES = dict.fromkeys(DONE, "done") | dict.fromkeys(DEAD, "dead") | {"retry": "retried", "snooze": "released"}


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with dev(tmp_path_factory.mktemp("dev") / "data", "--shards", "1") as server:
        server.announced()
        with worker_site(server.endpoints()["gateway"], tmp_path_factory.mktemp("worker")) as site:
            yield site


@pytest.fixture(scope="module", autouse=True)
def ids(site):
    """The ids of the jobs by name, after the worker has run them."""
    ids = {action: site.put(action, action) for action in (*DONE, "snooze", "bury", "exit", "generator")}
    for name in "abc":  # more than there are threads
        site.put("context", name)
    ids["retry"] = site.put("retry", "retry", attempts_max=2)
    ids["fail"] = site.put("fail", "fail", HOSTILE + "\r")
    ids["undecodable"] = site.queue().put("[]")
    for action in ("count", "forget", "cancel"):
        ids[f"task-{action}"] = site.put(action, f"task-{action}", queue="tasks")
    site.burst()
    return ids


@pytest.mark.parametrize("name", ["count", "task-count", "follow-up", "children", "coroutine"])
def test_writes_of_a_job_happen_once(site, name):
    assert site.count(name) == 1


def test_only_failed_jobs_are_dead(site, ids):
    assert set(site.dead()) == {ids[name] for name in DEAD}
    assert set(site.dead("tasks")) == {ids["task-forget"], ids["task-cancel"]}


@pytest.mark.parametrize(
    ("queue", "name", "error"),
    [
        ("threads", "bury", "no such user"),
        ("threads", "exit", "SystemExit: 1"),
        ("threads", "fail", f"ValueError: {HOSTILE}"),
        ("tasks", "task-forget", "its call of bury() was not awaited"),
        ("tasks", "task-cancel", "asyncio.exceptions.CancelledError"),
    ],
)
def test_dead_job_keeps_its_error(site, ids, queue, name, error):
    assert site.dead(queue)[ids[name]] == error


@pytest.mark.parametrize(("name", "hint"), [("undecodable", "Work"), ("generator", "returned a generator")])
def test_job_that_cannot_run_says_why(site, ids, name, hint):
    assert hint in site.dead()[ids[name]]


def test_hook_is_called_once_for_each_dead_job(site):
    calls = (site.folder / "dead").read_text().splitlines()
    assert sorted(calls) == sorted(f"{job_id} True" for job_id in site.dead() | site.dead("tasks"))


def test_retry_spends_an_attempt_and_release_does_not(site, ids):
    delayed = {job.id: (job.attempts, job.error) for job in site.queue().peek(state="delayed")}
    assert delayed == {ids["retry"]: (1, "later"), ids["snooze"]: (0, "")}


def test_burst_leaves_nothing_ready_or_running(site):
    stats = site.queue().stats()
    assert (stats.ready, stats.running, stats.consumers) == (0, 0, 0)


@pytest.mark.parametrize(("name", "outcome"), OUTCOMES.items())
def test_outcome_is_logged_once(site, ids, name, outcome):
    assert re.findall(rf"threads {ids[name]} attempt 1/\d (\w+)", site.log()) == [outcome]


def test_error_cannot_forge_log_lines(site):
    log = site.log()
    assert "\x1b" not in log
    assert not [line for line in log.splitlines() if line.startswith(("forged", "line"))]
