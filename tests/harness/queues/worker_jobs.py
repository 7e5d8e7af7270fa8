"""The handlers of the tests of `flotta worker`. A job's `action` names what it does.

WORKER_FOLDER gets a file `NAME-ATTEMPT` with the process id when a job starts. WORKER_TABLE is the queues' table.
"""

import asyncio
import ctypes
import logging
import multiprocessing
import os
import subprocess
import sys
import time
from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import dataclass
from pathlib import Path

from flotta import AsyncClient, AsyncJob, AsyncTransaction, Client, Job, JobInfo, Transaction, hooks

FOLDER = Path(os.environ["WORKER_FOLDER"])
TABLE = os.environ["WORKER_TABLE"]
LEASE_MS = int(os.environ.get("WORKER_LEASE_MS", "600000"))  # by default, no test can wait for a lease to end
RUN_MS_MAX = 1_000
CUSTOMER = ContextVar("customer", default="")
if (FOLDER / "broken").exists():
    raise RuntimeError("the deployment is broken")


@dataclass
class Work:
    action: str
    name: str = "job"
    text: str = ""


client = Client(timeout_ms=int(os.environ.get("WORKER_TIMEOUT_MS", "60000")))
async_client = AsyncClient(timeout_ms=60_000)
results = client.table(TABLE)
threads = client.queue("threads", Work, table=TABLE, backoff_ms=1)
limited = client.queue("limited", Work, table=TABLE, backoff_ms=1)
tasks = async_client.queue("tasks", Work, table=TABLE, backoff_ms=1)


def reject_job_lines(record: logging.LogRecord) -> bool:
    if " attempt " in record.getMessage():
        raise RuntimeError("there is no request")
    return True


if os.environ.get("WORKER_BROKEN_FILTER"):
    logging.getLogger("flotta.worker").addFilter(reject_job_lines)


def note(name: str, pid: int) -> None:
    (FOLDER / f"{name}.new").write_text(str(pid))
    (FOLDER / f"{name}.new").replace(FOLDER / name)


def wait_for(name: str) -> None:
    while not (FOLDER / name).exists():
        time.sleep(0.01)


def hold_gil(seconds: int) -> None:
    if sys.platform == "win32":
        ctypes.PyDLL("kernel32").Sleep(seconds * 1000)
    else:
        ctypes.PyDLL(None).sleep(seconds)


def count(job: Job[Work]) -> None:
    def increment(t: Transaction[bytes]) -> None:
        t.increment(job.value.name)
        t.ack(job)

    results.transact(increment)


def fail(job: Job[Work]) -> None:
    raise ValueError(job.value.text)


def crash(job: Job[Work]) -> None:
    if job.value.text:
        wait_for(job.value.text)
    os._exit(3)


def block_renewals(job: Job[Work]) -> None:
    hold_gil(int(job.value.text))
    assert job.is_held
    count(job)


def start_subprocess_and_hang(job: Job[Work]) -> None:
    with subprocess.Popen([sys.executable, "-c", "import time; time.sleep(300)"]) as process:
        note("subprocess", process.pid)
        hold_gil(300)


def use_child_processes(job: Job[Work]) -> None:
    child = multiprocessing.get_context("fork").Process(target=time.sleep, args=(300,))
    child.start()
    while child.exitcode is None:
        child.terminate()
        child.join(0.1)
    if (pid := os.fork()) == 0:
        sys.exit(7)
    assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 7
    count(job)


def check_context(job: Job[Work]) -> None:
    assert not CUSTOMER.get()
    CUSTOMER.set(job.id)


def release_when_stopping(job: Job[Work]) -> None:
    while not job.is_stopping:
        time.sleep(0.01)
    job.release()


@hooks.on_dead
def note_dead_job(queue: str, job: JobInfo[Work]) -> None:
    """The file has a line for each call, which says whether the hook got the job as it is stored."""
    is_stored = client.queue(queue, Work, table=TABLE).get(job.id) == job
    with open(FOLDER / "dead", "a") as file:
        file.write(f"{job.id} {is_stored}\n")


ACTIONS: dict[str, Callable[[Job[Work]], object]] = {
    "pass": lambda job: None,
    "count": count,
    "fail": fail,
    "exit": lambda job: sys.exit(1),
    "succeed": lambda job: sys.exit(0),
    "context": check_context,
    "polite": release_when_stopping,
    "retry": lambda job: job.retry(delay_ms=3_600_000, error="later"),
    "snooze": lambda job: job.snooze(3_600_000),
    "bury": lambda job: job.bury(error="no such user"),
    "coroutine": lambda job: asyncio.to_thread(ACTIONS["count"], job),
    "generator": lambda job: (print(name) for name in "ab"),
    "enqueue": lambda job: limited.put(Work("count", "follow-up")),
    "wait": lambda job: wait_for(job.value.text),
    "crash": crash,
    "gil": block_renewals,
    "hang": start_subprocess_and_hang,
    "children": use_child_processes,
}


@threads.handler(concurrency=2, lease_ms=LEASE_MS)
@limited.handler(run_ms_max=RUN_MS_MAX, lease_ms=LEASE_MS)
def run_in_thread(job: Job[Work]) -> object:
    if job.value.action == "quick":
        return None
    note(f"{job.value.name}-{job.attempt}", os.getpid())
    return ACTIONS[job.value.action](job)


async def exit_in_task() -> None:
    sys.exit(2)


@tasks.handler(concurrency=2, run_ms_max=int(os.environ.get("WORKER_TASK_MS", "0")) or None, lease_ms=LEASE_MS)
async def run_in_task(job: AsyncJob[Work]) -> None:
    async def increment(t: AsyncTransaction[bytes]) -> None:
        await t.increment(job.value.name)
        t.ack(job)

    note(f"{job.value.name}-{job.attempt}", os.getpid())
    match job.value.action:
        case "count":
            await async_client.table(TABLE).transact(increment)
        case "forget":
            job.bury().close()
        case "cancel":
            raise asyncio.CancelledError
        case "exit":
            await asyncio.create_task(exit_in_task())
        case "hang":
            await asyncio.sleep(300)
        case "thread":
            await asyncio.to_thread(time.sleep, 300)
        case "block":
            hold_gil(300)
