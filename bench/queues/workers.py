"""The part `worker`: trivial jobs a second, `flotta worker` ÷ Procrastinate on PostgreSQL with a synchronous standby.

A trial finds each system's best settings, and rounds with those alternate. In a round, waiting workers get a backlog in
one commit. It lasts from then until every job has run once and is acknowledged. Neither worker logs its jobs.
"""

from __future__ import annotations

import sys
import time
from argparse import Namespace
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from pathlib import Path
from statistics import median
from typing import NamedTuple, Protocol

from flotta import Client
from flotta_cluster.queue_rows import QueueKeys

from bench.harness.machine import cpu_s
from bench.harness.stats import ratio_of_medians, spread
from bench.harness.systems import Flotta, Target, flotta, processes
from bench.postgres.cluster import Postgres, postgres
from bench.queues.workloads import Round, Stopwatch
from bench.reporting.comparisons import ratio_text
from bench.reporting.records import Result, Table

RATE = "trivial jobs a second, `flotta worker` ÷ Procrastinate"
JOBS = 5_000
SMOKE_JOBS = 100
ROUND_S_MAX = 300
VALUE = "x" * 100


class Settings(NamedTuple):
    processes: int
    concurrency: int
    delete_jobs: str = ""  # only Procrastinate can keep finished jobs

    def describe(self) -> str:
        text = f"{self.processes} × {self.concurrency}"
        return f"{text}, delete_jobs={self.delete_jobs}" if self.delete_jobs else text


FLOTTA_SETTINGS = (Settings(1, 8), Settings(1, 64), Settings(1, 256), Settings(2, 64))
PROCRASTINATE_SETTINGS = (
    Settings(1, 8, "never"),
    Settings(2, 8, "never"),
    Settings(4, 8, "never"),
    Settings(8, 4, "never"),
    Settings(4, 8, "always"),
)


class Backlog(Protocol):
    def fill(self, count: int, value: str) -> None: ...
    def is_empty(self) -> bool: ...
    def clean(self) -> None: ...


class FlottaQueue:
    def __init__(self, client: Client) -> None:
        self.queue = client.queue("bench", str)
        self._table = client.table(self.queue.table)

    def fill(self, count: int, value: str) -> None:
        self.queue.put_many([value] * count)

    def is_empty(self) -> bool:
        return not list(self._table.scan(QueueKeys(self.queue.name).body(), limit=1))

    def clean(self) -> None:
        """Finished jobs are already deleted."""


class WorkerLoad:
    def __init__(self, target: Target, backlog: Backlog, done: Path, pids: Sequence[int]) -> None:
        self._target = target
        self._backlog = backlog
        self._done = done
        self._pids = pids

    def measure(self, jobs: int) -> Round:
        self._backlog.clean()
        last = self._count_runs() + jobs
        self._backlog.fill(jobs, VALUE)
        watch = Stopwatch(self._target, self._workers_cpu_s)
        first = self._count_runs()
        while self._count_runs() < last or not self._backlog.is_empty():
            if watch.seconds() > ROUND_S_MAX:
                logs = "".join(path.read_text()[-1000:] for path in self._done.parent.glob("*.log"))
                raise SystemExit(f"error: the workers of {self._target.name} did not finish: {logs}")
            time.sleep(0.005)
        if self._count_runs() != last:
            raise SystemExit(f"error: the workers of {self._target.name} ran a job twice")
        return watch.stop(max(1, last - first))

    def _count_runs(self) -> int:
        return self._done.stat().st_size

    def _workers_cpu_s(self) -> float:
        children = [Path(f"/proc/{pid}/task/{pid}/children").read_text().split() for pid in self._pids]
        return sum(map(cpu_s, self._pids)) + sum(cpu_s(int(child)) for group in children for child in group)


StartWorkers = Callable[[Settings], AbstractContextManager[WorkerLoad]]


def run(given: Namespace, folder: Path) -> Result:
    from bench.queues.procrastinate_jobs import procrastinate_queue  # the other parts do not need Procrastinate

    jobs = SMOKE_JOBS if given.smoke else JOBS
    tried = 1 if given.smoke else None
    with (
        flotta(folder / "cluster", shards=1, coordinators=given.coordinators) as cluster,
        Client(cluster.address, timeout_ms=60_000) as client,
        postgres(folder / "postgres", standbys=1) as server,
        procrastinate_queue(server.url) as their_queue,
    ):
        start_ours = partial(_flotta_workers, cluster, FlottaQueue(client), folder / "flotta-workers", jobs)
        start_theirs = partial(_procrastinate_workers, server, their_queue, folder / "procrastinate-workers", jobs)
        our_settings = _find_best("flotta worker", start_ours, FLOTTA_SETTINGS[:tried], jobs)
        their_settings = _find_best("Procrastinate", start_theirs, PROCRASTINATE_SETTINGS[:tried], jobs)
        with start_ours(our_settings) as ours, start_theirs(their_settings) as theirs:
            pairs = [(ours.measure(jobs), theirs.measure(jobs)) for _ in range(given.rounds)]
    return result_of(our_settings, their_settings, pairs)


def result_of(our_settings: Settings, their_settings: Settings, pairs: Sequence[tuple[Round, Round]]) -> Result:
    ours = [our for our, _ in pairs]
    theirs = [their for _, their in pairs]
    ratio = ratio_of_medians([our.rate for our in ours], [their.rate for their in theirs])
    header = ["", "processes × concurrency", "jobs a second", "ratio (min–max)", "server CPU, µs", "workers' CPU, µs"]
    rows = [
        _row("`flotta worker`", our_settings, ours, ratio_text(ratio)),
        _row("Procrastinate", their_settings, theirs),
    ]
    facts = {RATE: spread([our.rate / their.rate for our, their in pairs])}
    return Result("worker", [Table("Workers", header, rows)], facts)


def _row(name: str, settings: Settings, rounds: list[Round], ratio: str = "") -> list[str]:
    medians = Round(*map(median, zip(*rounds, strict=True)))
    costs = [f"{medians.server_us:,.0f}", f"{medians.client_us:,.0f}"]
    return [name, settings.describe(), f"{medians.rate:,.0f}", ratio, *costs]


def _find_best(name: str, start: StartWorkers, candidates: Sequence[Settings], jobs: int) -> Settings:
    rates = {}
    for settings in candidates:
        with start(settings) as load:
            result = load.measure(jobs)
        rates[settings] = result.rate
        print(f"  {': '.join(_row(name, settings, [result])[:3])} a second", file=sys.stderr, flush=True)
    return max(rates, key=rates.__getitem__)


@contextmanager
def _flotta_workers(
    cluster: Flotta, backlog: FlottaQueue, folder: Path, jobs: int, settings: Settings
) -> Iterator[WorkerLoad]:
    variables = {
        "FLOTTA_URL": f"flotta://{cluster.address}",
        "BENCH_DONE": folder / "done",
        "BENCH_QUEUE": backlog.queue.name,
        "BENCH_CONCURRENCY": settings.concurrency,
    }
    command = ["env", *(f"{name}={value}" for name, value in variables.items()), sys.executable, "-m", "flotta"]
    command += ["worker", "bench.queues.flotta_jobs", "--quiet", "--processes", str(settings.processes)]
    with _warm_workers(cluster, backlog, folder, jobs, [command]) as load:
        yield load


@contextmanager
def _procrastinate_workers(
    server: Postgres, backlog: Backlog, folder: Path, jobs: int, settings: Settings
) -> Iterator[WorkerLoad]:
    command = [sys.executable, "-m", "bench.queues.procrastinate_jobs", server.url, str(folder / "done")]
    command += [str(settings.concurrency), settings.delete_jobs]
    with _warm_workers(server, backlog, folder, jobs, [command] * settings.processes) as load:
        yield load


@contextmanager
def _warm_workers(
    target: Target, backlog: Backlog, folder: Path, jobs: int, commands: list[list[str]]
) -> Iterator[WorkerLoad]:
    folder.mkdir(exist_ok=True)
    done = folder / "done"
    done.touch()
    with processes(folder, {f"worker-{number}": command for number, command in enumerate(commands)}) as pids:
        load = WorkerLoad(target, backlog, done, list(pids.values()))
        load.measure(jobs // 5)
        yield load
