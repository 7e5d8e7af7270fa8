"""Real Celery workers on a three-node cluster: each pool, shutdowns, kills, failovers and a dropped table."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import tempfile
import time
import uuid
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import flotta
from celery import Celery
from celery.exceptions import WorkerLostError
from flotta_cluster.queue_rows import QueueKeys

from tests.harness.cluster.process_cluster import ProcessCluster, running
from tests.harness.waiting import wait_until

if TYPE_CHECKING:
    from scripts.test_frameworks import Environment

SHORT_LEASE_MS = 2_000
ATTEMPTS_MAX = 3
POOLS = ("prefork", "threads", "gevent", "solo")


class Fleet:
    """The workers, the queue and the records of one scenario."""

    def __init__(self, environment: Environment, cluster: ProcessCluster, stack: ExitStack) -> None:
        self.environment, self.cluster, self.stack = environment, cluster, stack
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        (self.folder / "records").touch()
        gateways = f"flotta://{cluster.gateway_address(1)},{cluster.gateway_address(2)}"
        self.client = stack.enter_context(flotta.Client(gateways, timeout_ms=30_000))
        self.queue = self.client.queue(uuid.uuid4().hex, table="jobs")
        self.app = Celery(broker=f"{gateways}/jobs", broker_transport="flotta.contrib.kombu:Transport")
        self.app.conf.result_backend = f"{gateways}/jobs-results"
        self.app.conf.broker_transport_options = {"attempts_max": ATTEMPTS_MAX}
        self.settings = {"ACKS_LATE": "1", "REQUEUES": "1"}

    def use_defaults(self) -> None:
        self.settings = {"ACKS_LATE": "", "REQUEUES": ""}

    def start(self, name: str, *flags: str, lease_ms: int = 30_000) -> subprocess.Popen[bytes]:
        worker = self.spawn(name, *flags, lease_ms=lease_ms)
        wait_until(lambda: self.app.control.ping([f"{name}@test"]), f"{name} answers a ping")
        return worker

    def spawn(self, name: str, *flags: str, lease_ms: int) -> subprocess.Popen[bytes]:
        variables = self.environment.variables(
            BROKER_URL=self.app.conf.broker_url, LEASE_MS=str(lease_ms), RECORDS=str(self.folder), C_FORCE_ROOT="1"
        )
        variables |= self.settings
        command = [self.environment.python, "-W", "ignore", "-m", "celery", "-q", "-A", "for_celery.worker_app"]
        command += ["worker", "-c", "2", "-n", f"{name}@test", "-Q", self.queue.name, *flags]
        worker = self.stack.enter_context(subprocess.Popen(command, env=variables, cwd=self.folder, process_group=0))
        self.stack.callback(self.kill, worker)
        return worker

    def kill(self, worker: subprocess.Popen[bytes]) -> None:
        with suppress(ProcessLookupError):
            os.killpg(worker.pid, signal.SIGKILL)

    def send(self, name: object, gated: bool = False, crash: bool = False, **options: object) -> str:
        return self.app.send_task("work", (name, gated, crash), queue=self.queue.name, **options).id

    def begin(self, name: str) -> Callable[[], None]:
        """Starts a task, which runs until the returned function is called."""
        self.send(name, gated=True)
        wait_until(lambda: self.records()[f"start {name}"], f"{name} starts")
        return (self.folder / name).touch

    def records(self) -> Counter[str]:
        return Counter((self.folder / "records").read_text().splitlines())

    def expect(self, *finished: object, interrupted: tuple[str, ...] = ()) -> None:
        """Once the queue is empty, there have been exactly these runs."""
        wait_until(lambda: not ((s := self.queue.stats()).ready or s.delayed or s.running), "the queue is empty")
        runs = Counter([f"start {name}" for name in (*finished, *interrupted)] + [f"end {name}" for name in finished])
        assert self.records() == runs, f"missing {runs - self.records()}, unexpected {self.records() - runs}"


def pool_works_and_shuts_down_warm(fleet: Fleet, pool: str) -> None:
    worker = fleet.start("a", "--pool", pool, "--task-events")
    succeeded = []
    with fleet.app.connection() as connection:
        receiver = fleet.app.events.Receiver(connection, {"task-succeeded": succeeded.append}, routing_key="task.#")
        with receiver.consumer_context() as (listening, _, _):
            ids = {fleet.send(number, countdown=number % 2) for number in range(50)}
            while len(succeeded) < len(ids):
                listening.drain_events(timeout=60)
    assert {event["uuid"] for event in succeeded} == ids
    finish = fleet.begin("last")
    worker.terminate()
    wait_until(lambda: not fleet.app.control.ping(), "the worker stops listening")
    finish()
    assert worker.wait(60) == 0
    fleet.expect(*range(50), "last")
    assert fleet.queue.stats().consumers == 0


def cold_shutdown_returns_tasks_at_once(fleet: Fleet) -> None:
    worker = fleet.start("a", lease_ms=600_000)
    fleet.begin("one")
    fleet.begin("two")
    fleet.send("prefetched")
    wait_until(lambda: fleet.queue.stats().running == 3, "the worker has all tasks")
    worker.send_signal(signal.SIGQUIT)
    worker.wait(60)
    assert fleet.queue.stats().ready == 3


def long_task_runs_once_until_its_worker_is_killed(fleet: Fleet) -> None:
    worker = fleet.start("a", lease_ms=SHORT_LEASE_MS)
    finish_long, finish_killed = fleet.begin("long"), fleet.begin("killed")
    fleet.start("b")
    time.sleep(10 * SHORT_LEASE_MS / 1000)
    finish_long()
    wait_until(lambda: fleet.queue.stats().running == 1, "the long task is acknowledged")
    fleet.kill(worker)
    finish_killed()
    fleet.expect("long", "killed", interrupted=("killed",))


def task_that_kills_its_process_becomes_a_dead_letter(fleet: Fleet) -> None:
    fleet.start("a", "--loglevel", "CRITICAL")
    result = fleet.app.AsyncResult(fleet.send("poison", crash=True))
    for number in range(20):
        fleet.send(number)
    fleet.expect(*range(20), interrupted=("poison",) * ATTEMPTS_MAX)
    assert len(fleet.queue.dead()) == 1
    assert isinstance(result.get(timeout=60, propagate=False), WorkerLostError)


def task_whose_workers_all_died_gets_a_failure(fleet: Fleet) -> None:
    result = fleet.app.AsyncResult(fleet.send("poison"))
    for _ in range(ATTEMPTS_MAX):
        consumer = fleet.queue.consume()
        jobs = consumer.take(timeout_ms=60_000)
        consumer.close(has_crashed=True)
        assert len(jobs) == 1
    fleet.start("a", "--loglevel", "CRITICAL")
    assert isinstance(result.get(timeout=60, propagate=False), WorkerLostError)
    fleet.expect()
    assert len(fleet.queue.dead()) == 1


def start_busy_worker(fleet: Fleet, pool: str, lease_ms: int) -> tuple[subprocess.Popen[bytes], Callable[[], None]]:
    """It runs the task "long" until the returned function is called, and has prefetched the tasks 0 and 1."""
    fleet.send("long", gated=True)
    fleet.send(0)
    fleet.send(1)
    worker = fleet.spawn("a", "--pool", pool, "-c", "1", lease_ms=lease_ms)
    wait_until(lambda: fleet.records()["start long"], "the long task starts")
    assert fleet.queue.stats().running == 3
    return worker, (fleet.folder / "long").touch


def warm_shutdown_returns_prefetched_tasks_at_once(fleet: Fleet, pool: str) -> None:
    worker, finish = start_busy_worker(fleet, pool, 600_000)
    worker.terminate()
    wait_until(lambda: fleet.queue.stats().ready == 2, "the prefetched tasks are ready again")
    finish()
    assert worker.wait(60) == 0
    assert fleet.records() == Counter(["start long", "end long"])
    assert [job.attempts for job in fleet.queue.peek()] == [0, 0]


def started_task_of_a_killed_worker_is_dead_by_default(fleet: Fleet, pool: str) -> None:
    fleet.use_defaults()
    worker, finish = start_busy_worker(fleet, pool, SHORT_LEASE_MS)
    fleet.kill(worker)
    worker.wait(60)
    finish()
    fleet.spawn("b", "--pool", pool, lease_ms=30_000)
    fleet.expect(0, 1, interrupted=("long",))
    assert fleet.queue.redrive() == 1
    fleet.expect(0, 1, "long", interrupted=("long",))


def replaced_processes_start_no_task_early(fleet: Fleet) -> None:
    fleet.use_defaults()
    for name in (0, 1, 2, "long", 3, 4, 5):
        fleet.send(name, gated=name == "long")
    worker = fleet.spawn("a", "-c", "1", "--max-tasks-per-child=1", "--prefetch-multiplier=10", lease_ms=10_000)
    wait_until(lambda: fleet.records()["start long"], "the long task starts")
    wait_until(lambda: fleet.queue.stats().running == 4, "the first tasks are acknowledged")
    fleet.kill(worker)
    fleet.spawn("b", lease_ms=30_000)
    fleet.expect(*range(6), interrupted=("long",))
    assert len(fleet.queue.dead()) == 1


def group_waits_for_its_task_by_default(fleet: Fleet, pool: str) -> None:
    fleet.use_defaults()
    fleet.send("first", gated=True, job_group="ann")
    fleet.send("second", job_group="ann")
    worker = fleet.spawn("a", "--pool", pool, lease_ms=30_000)
    wait_until(lambda: fleet.records()["start first"], "the first task starts")
    worker.terminate()
    time.sleep(1)  # an early acknowledgement would be sent by then
    assert fleet.queue.stats().blocked == 1
    (fleet.folder / "first").touch()
    assert worker.wait(60) == 0
    assert fleet.records() == Counter(["start first", "end first"])
    assert (len(fleet.queue.peek()), fleet.queue.dead()) == (1, [])


def cold_shutdown_leaves_a_dead_job_by_default(fleet: Fleet, pool: str) -> None:
    fleet.use_defaults()
    worker, _ = start_busy_worker(fleet, pool, 600_000)
    worker.send_signal(signal.SIGQUIT)
    worker.wait(60)
    stats = fleet.queue.stats()
    assert (stats.dead, stats.ready, stats.running) == (1, 2, 0), stats


def only_a_lost_process_leaves_a_dead_job(fleet: Fleet, acks_late: str) -> None:
    fleet.settings = {"ACKS_LATE": acks_late, "REQUEUES": ""}
    fleet.start("a", "--loglevel", "CRITICAL")
    lost = fleet.send("lost", crash=True)
    fleet.send("too slow", gated=True, time_limit=1)
    fleet.expect(interrupted=("lost", "too slow"))
    terminated = fleet.send("terminated", gated=True)
    wait_until(lambda: fleet.records()["start terminated"], "the task starts")
    fleet.app.control.revoke(terminated, terminate=True)
    fleet.expect(interrupted=("lost", "too slow", "terminated"))
    assert [lost.encode() in job.body for job in fleet.queue.dead()] == [True]


def task_revoked_after_its_prefetch_is_deleted(fleet: Fleet) -> None:
    fleet.use_defaults()
    fleet.send("long", gated=True)
    revoked = fleet.send("revoked")
    fleet.start("a", "-c", "1")
    wait_until(lambda: fleet.records()["start long"], "the long task starts")
    fleet.app.control.revoke(revoked, reply=True, limit=1, timeout=60)
    (fleet.folder / "long").touch()
    fleet.expect("long")
    assert not fleet.queue.dead()


def task_with_its_own_strategy_finishes_in_a_warm_shutdown(fleet: Fleet) -> None:
    worker = fleet.start("a", "--pool", "threads")
    fleet.app.send_task("self_dispatching", ("long", True), queue=fleet.queue.name)
    wait_until(lambda: fleet.records()["start long"], "the task starts")
    worker.terminate()
    wait_until(lambda: not fleet.app.control.ping(), "the worker stops listening")
    assert fleet.queue.stats().running == 1
    (fleet.folder / "long").touch()
    assert worker.wait(60) == 0
    fleet.expect("long")


def prefetched_tasks_do_not_start_after_a_lost_lease(fleet: Fleet, pool: str) -> None:
    _, finish = start_busy_worker(fleet, pool, SHORT_LEASE_MS)
    fleet.client.table("jobs").delete_range(QueueKeys(fleet.queue.name).lease())
    with fleet.queue.consume() as rival:  # its take recovers all three tasks
        rival.release(rival.take(timeout_ms=60_000))
    time.sleep(SHORT_LEASE_MS / 1000)  # by then the worker no longer counts on it
    finish()
    fleet.expect("long", "long", 0, 1)


def new_worker_learns_of_a_revoked_eta_task(fleet: Fleet) -> None:
    worker = fleet.start("a", "-Q", "another")
    fleet.app.control.revoke(fleet.send("revoked", countdown=1), reply=True, limit=1, timeout=60)
    fleet.send("kept", countdown=1)
    fleet.start("b")
    fleet.kill(worker)
    fleet.expect("kept")


def worker_survives_dropped_tables(fleet: Fleet) -> None:
    fleet.start("a")
    for table in ("jobs", "jobs-exchanges"):
        fleet.client.drop_table(table)
    wait_until(lambda: fleet.app.control.ping(["a@test"]), "the worker answers again")
    fleet.send("after")
    fleet.expect("after")


def failovers_lose_and_repeat_nothing(fleet: Fleet) -> None:
    fleet.start("a")
    fleet.start("b", "--pool", "gevent")
    finish = fleet.begin("long")
    leader = fleet.cluster.admin_sync("GET", "/admin/tables/jobs")[1]["shards"][0]["leader"]
    for number in range(600):
        fleet.send(number)
        if victim := {200: leader, 400: "gateway"}.get(number):
            fleet.cluster.kill(victim)
    finish()
    fleet.expect("long", *range(600))
    assert len(fleet.app.control.ping(limit=2, timeout=60)) == 2


SCENARIOS = [
    *(partial(pool_works_and_shuts_down_warm, pool=pool) for pool in POOLS),
    *(partial(warm_shutdown_returns_prefetched_tasks_at_once, pool=pool) for pool in POOLS),
    *(partial(prefetched_tasks_do_not_start_after_a_lost_lease, pool=pool) for pool in POOLS),
    *(partial(started_task_of_a_killed_worker_is_dead_by_default, pool=pool) for pool in POOLS),
    *(partial(group_waits_for_its_task_by_default, pool=pool) for pool in POOLS),
    *(partial(cold_shutdown_leaves_a_dead_job_by_default, pool=pool) for pool in ("prefork", "gevent")),
    *(partial(only_a_lost_process_leaves_a_dead_job, acks_late=acks_late) for acks_late in ("", "1")),
    replaced_processes_start_no_task_early,
    task_revoked_after_its_prefetch_is_deleted,
    task_with_its_own_strategy_finishes_in_a_warm_shutdown,
    cold_shutdown_returns_tasks_at_once,
    long_task_runs_once_until_its_worker_is_killed,
    task_that_kills_its_process_becomes_a_dead_letter,
    task_whose_workers_all_died_gets_a_failure,
    new_worker_learns_of_a_revoked_eta_task,
    worker_survives_dropped_tables,
    failovers_lose_and_repeat_nothing,  # last, because its victims stay down
]


async def check(environment: Environment) -> None:
    with tempfile.TemporaryDirectory() as folder:
        async with running(Path(folder), coordinators=1, shards=1) as cluster:
            for scenario in SCENARIOS:
                print(scenario, flush=True)
                with ExitStack() as stack:
                    await asyncio.to_thread(scenario, Fleet(environment, cluster, stack))
