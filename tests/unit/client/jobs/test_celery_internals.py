"""The adapters' assumptions about the internals of the installed Celery."""

from contextlib import suppress
from functools import partial
from unittest.mock import Mock

import pytest
from celery import Celery
from celery.concurrency import get_implementation
from celery.contrib.testing.mocks import TaskMessage
from celery.exceptions import TaskRevokedError
from celery.utils.functional import regen
from celery.worker import WorkController, state
from celery.worker.consumer import Gossip, Mingle
from celery.worker.request import Request
from flotta.contrib._celery_dispatch import DispatchGate
from flotta.contrib._celery_internals import context_of, guard_dispatch, guard_start

URL = "flotta://127.0.0.1:1/jobs"  # never connected to


@pytest.fixture
def app():
    with Celery(broker=URL, set_as_current=False) as app:
        yield app


def request_of(app, **options):
    @app.task(name="work", shared=False, lazy=False)
    def task():
        pass

    return Request(TaskMessage("work", **options), app=app, task=task)


@pytest.mark.parametrize("pool_name", ["solo", "threads"])
@pytest.mark.parametrize("may_start", [False, True])
def test_guard_decides_whether_a_task_runs(app, pool_name, may_start, monkeypatch):
    run = Mock(return_value=(False, "None", 0.0))
    monkeypatch.setattr("celery.worker.request.trace_task_ret", run)
    request = request_of(app)
    state.task_reserved(request)
    pool = get_implementation(pool_name)(limit=1, app=app)
    guard_start(request, pool, lambda _: may_start)
    with suppress(TaskRevokedError):
        if running := request.execute_using_pool(pool):
            running.get(timeout=60)
    pool.stop()
    assert run.called == may_start
    assert request not in state.reserved_requests


def test_surplus_permits_start_no_task_before_a_process_is_free(app):
    worker = Mock(max_concurrency=None, pool=Mock(num_processes=2))
    worker.pool.apply_async.return_value = None
    worker._process_task = partial(WorkController._process_task, worker)
    gate = DispatchGate(worker)
    task = request_of(app).task
    requests = [Request(TaskMessage("work"), app=app, task=task) for _ in range(5)]
    started = []

    def may_start(request):
        if request is requests[2]:
            gate.note_end(request)
            return False
        started.append(requests.index(request))
        return True

    for request in requests:
        guard_dispatch(request, may_start)
        gate.add(request)
        worker._process_task(request)
    assert started == [0, 1]
    gate.note_end(requests[1])
    assert started == [0, 1, 3]
    assert (worker.pool.apply_async.call_count, worker._quick_release.call_count) == (3, 1)


def test_context_has_the_error_callbacks(app):
    errbacks = [{"task": "report"}]
    assert context_of(request_of(app, errbacks=errbacks)).errbacks == errbacks


@pytest.mark.parametrize("step", [Mingle, Gossip])
def test_worker_step_accepts_the_broker(app, step):
    assert step.compatible_transport(step, app)


def test_lazy_chord_header_is_not_consumed(app):
    app.conf.result_backend = URL
    results = iter(["first"])
    app.backend.apply_chord(("group", regen(results)), None)
    assert list(results) == ["first"]
