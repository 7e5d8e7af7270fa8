"""Real `flotta worker` processes for `freight_jobs.py`, and the faults that hit them in the middle of a job."""

import asyncio
import os
import re
import signal
import subprocess
import sys
from collections import Counter
from itertools import cycle
from typing import NamedTuple

from tests.campaigns.endurance.call_log import LOG
from tests.harness.cluster.process_cluster import ROOT, until

COMMAND = (sys.executable, "-m", "flotta", "worker", "tests.campaigns.endurance.freight_jobs", "--quiet")
WORKERS = 2
PAUSE_S = 2
JOB_WAIT_S = 300  # killed workers may hold all groups until their leases end
# A process can be killed after it has sent its commit. Then the supervisor's retry comes too late.
# A renewal is retried after 3 s, which a pause can exceed; a lease that is lost gets a line of its own.
EXPECTED = re.compile("killed by signal 9|finished too late|cannot renew its lease")


class JobStart(NamedTuple):
    supervisor_pid: int
    runner_pid: int
    attempt: int

    @classmethod
    def parse(cls, line):
        return cls(*map(int, line.split()))


def is_failure(line):
    """Such as a failed call, a lost lease, a job out of order, or a crash."""
    return bool(re.match(r"\S+ \S+ (WARNING|ERROR|CRITICAL) |Traceback", line)) and not EXPECTED.search(line)


class FreightWorkers:
    def __init__(self, folder, gateways):
        self.faults = Counter()
        self._log = folder / "workers.log"
        self._starts = folder / "job-starts.txt"
        self._environ = {name: value for name, value in os.environ.items() if not name.startswith("FLOTTA_")}
        self._environ |= {"FLOTTA_URL": f"flotta://{','.join(gateways)}", "FREIGHT_STARTS": str(self._starts)}
        self._running = {}  # by pid
        self._causes = cycle((self._kill_runner, self._kill, self._stop, self._pause))
        self._log.touch()
        self._starts.touch()

    def start(self):
        """Starts those that are missing."""
        while len(self._running) < WORKERS:
            with self._log.open("ab") as log:
                # Linux can divide the CPU by session, so a starting worker would slow the application down.
                process = subprocess.Popen(COMMAND, cwd=ROOT, env=self._environ, stderr=log, start_new_session=True)
            self._running[process.pid] = process

    def close(self):
        while self._running:
            _, process = self._running.popitem()
            process.kill()
            process.wait()

    async def disturb(self, stop):
        """Causes one fault, unless `stop` is set before a job starts."""
        with self._starts.open() as starts:
            starts.seek(0, os.SEEK_END)
            lines = await until(lambda: stop.is_set() or starts.readlines(), "a worker starts a job", JOB_WAIT_S)
        assert all(process.poll() is None for process in self._running.values()), "a worker has exited by itself"
        if not stop.is_set():
            await next(self._causes)(JobStart.parse(lines[-1]))
            self.start()

    def failures(self):
        return list(filter(is_failure, self._log.read_text().splitlines()))

    def redeliveries(self):
        return sum(JobStart.parse(line).attempt > 1 for line in self._starts.read_text().splitlines())

    async def _kill_runner(self, job):
        LOG.info("kill process %d of worker %d", job.runner_pid, job.supervisor_pid)
        os.kill(job.runner_pid, signal.SIGKILL)
        self.faults["kills"] += 1

    async def _kill(self, job):
        LOG.info("kill worker %d", job.supervisor_pid)
        await self._end(job.supervisor_pid, signal.SIGKILL)
        self.faults["kills"] += 1

    async def _stop(self, job):
        LOG.info("stop worker %d", job.supervisor_pid)
        code = await self._end(job.supervisor_pid, signal.SIGTERM)
        assert code == 0, f"a stopped worker has exited with {code}"
        self.faults["stops"] += 1

    async def _pause(self, job):
        LOG.info("pause worker %d", job.supervisor_pid)
        process = self._running[job.supervisor_pid]
        process.send_signal(signal.SIGSTOP)
        await asyncio.sleep(PAUSE_S)
        process.send_signal(signal.SIGCONT)
        self.faults["pauses"] += 1

    async def _end(self, pid, by):
        self._running[pid].send_signal(by)
        await until(lambda: self._running[pid].poll() is not None, f"worker {pid} exits")
        return self._running.pop(pid).returncode
