"""A cluster that begins as the previous release, and its faults, upgrades and changes of coordinators, one at a time.

The upgrade is held, rolled back, repeated, and then finished.
"""

import asyncio
import json
import os
import signal
from collections import Counter
from functools import partial
from itertools import count, cycle

from scripts.free_ports import HTTP_OFFSET, free_base_port
from tests.campaigns.endurance.call_log import LOG
from tests.campaigns.endurance.coordinator_changes import COORDINATORS, CoordinatorChanges
from tests.campaigns.endurance.timeline import fetch_metrics
from tests.harness.client.command_line import Operator
from tests.harness.cluster.other_release import start_other_release
from tests.harness.cluster.process_cluster import ProcessCluster, until

UPGRADE_ORDER = (  # tests/releases/mixed_cluster.py upgrades a gateway last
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
HOLD = {"FLOTTA_HOLD_UPGRADE": "true"}
KEPT_COORDINATOR = "coordinator-3"
NEVER_KILLED = ("gateway-2", KEPT_COORDINATOR, "node-3")  # a restart would hide their leaks
DOWN_S_MAX = 10
PAUSE_S_MAX = 3
CALM_S = (5, 25)  # between two faults
RECOVERY_S = 2
FAULTS_PER_CHANGE = 10  # only one meets five coordinators, so that their connections are not taken for a leak


class UpgradedCluster:
    """`other`: a built checkout of the earlier release; None: all processes begin as this one."""

    def __init__(self, folder, other, settings):
        self.processes = ProcessCluster(folder, shards=1, settings=settings)
        self.processes.coordinator_port = free_base_port()  # the cluster's own block has ports for only four
        self.processes.environment["COORDINATOR_BASE_PORT"] = str(self.processes.coordinator_port)
        self.is_upgraded = other is None
        self.faults = Counter()
        self._other = other
        self._earlier = set(UPGRADE_ORDER) if other else set()  # the processes that run `other`
        self._operator = Operator(self.processes, folder / "flotta.toml")
        self.changes = CoordinatorChanges(self.processes, self._operator, NEVER_KILLED)

    async def start(self):
        await self._start(*UPGRADE_ORDER)
        await self.processes.bootstrap()

    async def disturb(self, random, workers, stop):
        """Until `stop` is set, and the upgrade is finished. A fault of a worker follows each one of a server."""
        faults = self._draw_faults(random)
        if not self.is_upgraded:
            for replace in self._replacements():
                await self._cause(*next(faults), random)
                await workers.disturb(stop)
                await replace()
                await asyncio.sleep(RECOVERY_S)
            await self._finish_upgrade()
        for number in count():
            if stop.is_set():
                return
            if number % FAULTS_PER_CHANGE == 0:
                await self._wait_until_safe(KEPT_COORDINATOR)
                await self.changes.grow()
            await self._cause(*next(faults), random)
            if not self.changes.spares:
                await self._wait_until_safe(KEPT_COORDINATOR)
                await self.changes.shrink(random)
            await asyncio.gather(workers.disturb(stop), asyncio.sleep(random.uniform(*CALM_S) - RECOVERY_S))

    def _replacements(self):
        """The second upgrade does not ask for the hold, which is stored."""
        return [
            *(partial(self._upgrade, name, HOLD) for name in UPGRADE_ORDER),
            *(partial(self._roll_back, name) for name in reversed(UPGRADE_ORDER)),
            *(partial(self._upgrade, name, {}) for name in UPGRADE_ORDER),
        ]

    def _draw_faults(self, random):
        names = sorted({*UPGRADE_ORDER, *COORDINATORS})
        faults = [(self._pause, name) for name in names]
        faults += [(self._kill, name) for name in names if name not in NEVER_KILLED]
        for fault, name in cycle(random.sample(faults, len(faults))):
            if name not in self.changes.spares:
                yield fault, name

    async def _cause(self, fault, name, random):
        await self._wait_until_safe(name)
        await fault(name, random)
        await asyncio.sleep(RECOVERY_S)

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
        ports |= {name: self.processes.port(name) for name in (*COORDINATORS, *self.processes.backend_names())}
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
        logs = sorted((self.processes.folder / "logs").glob("*.log"))
        errors = Counter(line for log in logs for line in self.processes.log(log.stem).splitlines() if is_error(line))
        return list((errors - Counter(self.changes.exit_messages)).elements())

    async def _start(self, *names):
        if names[0] not in self._earlier:
            await self.processes.command("start", *names)
            return
        await start_other_release(self.processes, self._other, *names)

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

    async def _upgrade(self, name, variables):
        await self._wait_until_safe(name)
        LOG.info("upgrade %s", name)
        await self._end(name, signal.SIGTERM)
        self._earlier.remove(name)
        await self.processes.command("start", name, variables=variables)
        LOG.info("%s is back", name)
        self.faults["upgrades"] += 1

    async def _roll_back(self, name):
        await self._wait_until_safe(name)
        LOG.info("roll back %s", name)
        await self._end(name, signal.SIGTERM)
        self._earlier.add(name)
        await self._start(name)
        LOG.info("%s is back", name)
        self.faults["rollbacks"] += 1

    async def _finish_upgrade(self):
        await self._wait_until_safe(KEPT_COORDINATOR)
        finished = await self._operator.run_json("upgrade", "finish")
        assert not finished["unconfirmed"], finished
        LOG.info("the upgrade from level %d to %d is finished", finished["previous_level"], finished["level"])
        self.is_upgraded = True


def is_error(line):
    """A line that is not JSON bypassed the logger, like the traceback of a crash."""
    try:
        return json.loads(line)["level"] in ("error", "critical")
    except json.JSONDecodeError:
        return True
