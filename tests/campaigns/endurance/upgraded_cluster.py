"""A cluster that begins as an earlier release, and the faults and upgrades that hit it, one at a time."""

import asyncio
import json
import os
import signal
from collections import Counter
from itertools import cycle

from scripts.free_ports import HTTP_OFFSET
from tests.campaigns.endurance.call_log import LOG
from tests.campaigns.endurance.timeline import fetch_metrics
from tests.harness.client.command_line import Operator
from tests.harness.cluster.process_cluster import ProcessCluster, until

UPGRADE_ORDER = (  # works from every release; tests/releases/mixed_cluster.py upgrades a gateway last
    "admin",
    "gateway",
    "gateway-2",
    "coordinator-1",
    "coordinator-2",
    "coordinator-3",
    "node-1",
    "node-2",
    "node-3",
)
NEVER_KILLED = ("gateway-2", "coordinator-3", "node-3")  # a restart would hide their leaks
DOWN_S_MAX = 10
PAUSE_S_MAX = 3
CALM_S = (5, 25)  # between two faults
RECOVERY_S = 2


class UpgradedCluster:
    """`other`: a built checkout of the earlier release; None: all processes begin as this one."""

    def __init__(self, folder, other, settings):
        self.processes = ProcessCluster(folder, shards=1, settings=settings)
        self.earlier = list(UPGRADE_ORDER) if other else []
        self.faults = Counter()
        self._other = other
        self._operator = Operator(self.processes, folder / "flotta.toml")

    async def start(self):
        await self._start(*UPGRADE_ORDER)
        await self.processes.bootstrap()

    async def disturb(self, random, workers, stop):
        """Until `stop` is set, and all processes are upgraded. A fault of a worker follows each one of a server."""
        faults = [(self._pause, name) for name in UPGRADE_ORDER]
        faults += [(self._kill, name) for name in UPGRADE_ORDER if name not in NEVER_KILLED]
        for cause, name in cycle(random.sample(faults, len(faults))):
            if stop.is_set() and not self.earlier:
                return
            await self._wait_until_safe(name)
            await cause(name, random)
            await asyncio.sleep(RECOVERY_S)
            if self.earlier:
                await workers.disturb(stop)
                await self._upgrade(self.earlier[0])
                await asyncio.sleep(RECOVERY_S)
            else:
                await asyncio.gather(workers.disturb(stop), asyncio.sleep(random.uniform(*CALM_S) - RECOVERY_S))

    async def take_full_backup(self, timeout_s):
        """The last step of an upgrade. A restarted admin service may forget the request, so each one gets it."""
        requested_ms = {}  # by pid

        async def is_complete():
            pid = self.processes.pid("admin")
            if pid not in requested_ms:
                status, answer = await self.processes.admin("POST", "/admin/archive/full-backups", {})
                if status >= 300:
                    raise RuntimeError(answer)
                requested_ms[pid] = answer["requested_ms"]
            status, archive = await self.processes.admin("GET", "/admin/archive")
            return status == 200 and (archive["full_backup_ms"] or 0) >= requested_ms[pid]

        await until(is_complete, "the archive has a new full backup", timeout_s)
        LOG.info("the archive has a new full backup")

    def metrics_ports(self):
        ports = {"gateway": self.processes.gateway_port, "gateway-2": self.processes.gateway_port + 1}
        ports |= {name: self.processes.port(name) for name in self.processes.backend_names()}
        return {name: port + HTTP_OFFSET for name, port in reversed(ports.items())}  # storage nodes first

    def count_replicas(self, node):
        """None if the node does not respond."""
        for line in fetch_metrics(self.metrics_ports()[node]):
            name, _, value = line.partition(" ")
            if name == "flotta_storage_replicas":
                return int(float(value))
        return None

    def logged_errors(self):
        """Such as a background check that found a difference. Kills and pauses cause only warnings."""
        return [line for name in UPGRADE_ORDER for line in self.processes.log(name).splitlines() if is_error(line)]

    async def _start(self, *names):
        if names[0] not in self.earlier:
            await self.processes.command("start", *names)
            return
        words = (self._other / ".venv/bin/python", self._other / "scripts/local_cluster.py", "start", *names)
        starting = await asyncio.create_subprocess_exec(*words, env=self.processes.environment)
        assert not await starting.wait(), f"{names} of the earlier release do not start"

    async def _wait_until_safe(self, name):
        """So the cluster never has two faults, and no call may fail."""
        if name == "admin":
            return
        if name.startswith("gateway"):
            name = self.processes.gateway_address(1 if name == "gateway" else 2)
        await self._operator.run("may-restart", name, "--wait", "--wait-max", "15m")

    async def _end(self, name, by):
        self.processes.kill(name, by=by)

        async def has_ended():
            return not self.processes.alive(name)

        await until(has_ended, f"{name} ends")

    async def _kill(self, name, random):
        LOG.info("kill %s", name)
        await self._end(name, signal.SIGKILL)
        await asyncio.sleep(random.uniform(1, DOWN_S_MAX))
        await self._start(name)
        LOG.info("%s is back", name)
        self.faults["kills"] += 1

    async def _pause(self, name, random):
        LOG.info("pause %s", name)
        os.kill(self.processes.pid(name), signal.SIGSTOP)
        try:
            await asyncio.sleep(random.uniform(0.5, PAUSE_S_MAX))
        finally:
            os.kill(self.processes.pid(name), signal.SIGCONT)
        LOG.info("%s is back", name)
        self.faults["pauses"] += 1

    async def _upgrade(self, name):
        await self._wait_until_safe(name)
        LOG.info("upgrade %s", name)
        await self._end(name, signal.SIGTERM)
        await self.processes.command("start", name)
        self.earlier.remove(name)
        LOG.info("%s is back", name)
        self.faults["upgrades"] += 1


def is_error(line):
    """A line that is not JSON bypassed the logger, like the traceback of a crash."""
    try:
        return json.loads(line)["level"] in ("error", "critical")
    except json.JSONDecodeError:
        return True
