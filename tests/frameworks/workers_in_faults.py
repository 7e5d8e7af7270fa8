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
from process_cluster import ProcessCluster, running

if TYPE_CHECKING:
    from scripts.test_frameworks import Environment

SHORT_LEASE_MS = 2_000
ATTEMPTS_MAX = 3


def wait_until(condition: Callable[[], object], what: str) -> None:
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.1)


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
        self.app.conf.broker_transport_options = {"attempts_max": ATTEMPTS_MAX}

    def start(self, name: str, *flags: str, lease_ms: int = 30_000) -> subprocess.Popen[bytes]:
        variables = self.environment.variables(
            BROKER_URL=self.app.conf.broker_url, LEASE_MS=str(lease_ms), RECORDS=str(self.folder), C_FORCE_ROOT="1"
        )
        command = [self.environment.python, "-W", "ignore", "-m", "celery", "-q", "-A", "worker_app", "worker"]
        command += ["-c", "2", "-n", f"{name}@test", "-Q", self.queue.name, *flags]
        worker = self.stack.enter_context(subprocess.Popen(command, env=variables, cwd=self.folder, process_group=0))
        self.stack.callback(self.kill, worker)
        wait_until(lambda: self.app.control.ping([f"{name}@test"]), f"{name} answers a ping")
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
    fleet.send("poison", crash=True)
    for number in range(20):
        fleet.send(number)
    fleet.expect(*range(20), interrupted=("poison",) * ATTEMPTS_MAX)
    assert len(fleet.queue.dead()) == 1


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
    *(partial(pool_works_and_shuts_down_warm, pool=pool) for pool in ("prefork", "threads", "gevent", "solo")),
    cold_shutdown_returns_tasks_at_once,
    long_task_runs_once_until_its_worker_is_killed,
    task_that_kills_its_process_becomes_a_dead_letter,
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
