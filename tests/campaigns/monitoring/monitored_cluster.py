"""A cluster of real processes that Prometheus scrapes, with a client that uses the table `orders` all the time."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
from contextlib import asynccontextmanager, suppress

import flotta

from scripts.free_ports import HTTP_OFFSET
from tests.harness.cluster.process_cluster import running, until

TABLE = "orders"
REQUEST_EVERY_S = 0.2
REQUEST_TIMEOUT_MS = 1_000


class MonitoredCluster:
    """`labels`: `namespace` and `flotta_cluster` of its targets."""

    def __init__(self, processes, prometheus, labels):
        self.processes = processes
        self.prometheus = prometheus
        self.labels = labels
        self.folder = processes.folder
        self.gateway = processes.gateway_address()
        gateways = ["gateway", *(f"gateway-{number}" for number in range(2, processes.gateways + 1))]
        ports = {name: processes.port(name) for name in processes.backend_names()}
        ports |= {name: processes.gateway_port + index for index, name in enumerate(gateways)}
        self._ports = {name: port + HTTP_OFFSET for name, port in ports.items()} | {"admin": processes.admin_port}
        self.names = list(self._ports)
        self.gets_requests = True
        self.is_in_maintenance = False
        self._vanished = set()

    def publish(self):
        """Targets in a namespace also get the label `service`, as from the Prometheus Operator."""
        namespace, cluster = self.labels
        labels = {"namespace": namespace, "flotta_cluster": cluster, "service": namespace and cluster}
        groups = [
            {"targets": [f"127.0.0.1:{port}"], "labels": labels | {"instance": name}}
            for name, port in self._ports.items()
            if name not in self._vanished
        ]
        self.prometheus.set_targets(f"{namespace}-{cluster}", groups)

    async def scraped(self, *names):
        """Wait until Prometheus has a scrape of these processes that is newer than this call."""
        namespace, cluster = self.labels
        up = f'up{{namespace="{namespace}",flotta_cluster="{cluster}",instance=~"{"|".join(names)}"}}'
        now = (await self.prometheus.query("time()"))[1]

        async def are_scraped():
            return len(await self.prometheus.query(f"timestamp({up}) > {now} and {up} == 1")) == len(names)

        await until(are_scraped, f"{names} are scraped")

    def kill(self, *names):
        """Their targets stay, as in a static configuration."""
        self.processes.kill(*names)

    async def delete(self, *names):
        """Their targets vanish, like those of deleted pods. Discovery takes seconds on any clock, so it comes first."""
        self._vanished.update(names)
        self.publish()
        addresses = {f"127.0.0.1:{self._ports[name]}" for name in names}

        async def have_vanished():
            targets = (await self.prometheus.get("targets", state="active"))["activeTargets"]
            return addresses.isdisjoint(target["discoveredLabels"]["__address__"] for target in targets)

        await until(have_vanished, f"the targets {names} have vanished")
        self.kill(*names)

    async def start(self, *names, **variables):
        await self.processes.command("start", *names, variables=variables)
        if self._vanished & set(names):
            self._vanished -= set(names)
            self.publish()

    async def restart(self, name, **variables):
        await self.processes.command("stop", name)
        await self.start(name, **variables)

    @asynccontextmanager
    async def stopped(self, name, **variables):
        """Prepares a scenario: stops a process, and starts it with these variables. Its start takes real seconds, which
        are minutes to the rules, so alerts do not count meanwhile."""
        self.is_in_maintenance = True
        await self.processes.command("stop", name)
        yield
        await self.start(name, **variables)
        for _ in range(2):  # the second scrape shows it ready
            await self.scraped(name)
        await asyncio.sleep(self.prometheus.minute_s)
        self.is_in_maintenance = False

    async def reconfigure(self, name, **variables):
        async with self.stopped(name, **variables):
            pass

    async def flotta(self, *arguments, code=0):
        """What the command prints. It must exit with `code`, unless that is None."""
        processes = self.processes
        coordinators = (f"127.0.0.1:{processes.coordinator_port + n}" for n in range(processes.coordinators))
        variables = {
            "PATH": os.environ["PATH"],
            "HOME": str(self.folder),
            "FLOTTA_GATEWAY": self.gateway,
            "FLOTTA_COORDINATORS": ",".join(coordinators),
            "FLOTTA_ADMIN": f"http://127.0.0.1:{processes.admin_port}",
            "FLOTTA_ADMIN_API_KEY_FILE": str(self.folder / "data" / "admin-api-key"),
        }
        command = (sys.executable, "-m", "flotta", *arguments)
        done = await asyncio.to_thread(
            subprocess.run, command, env=variables, capture_output=True, text=True, timeout=120, check=False
        )
        assert code in (None, done.returncode), (
            f"flotta {arguments} exited with {done.returncode}: {done.stdout}{done.stderr}"
        )
        return done.stdout

    def client(self, timeout_ms=30_000):
        addresses = map(self.processes.gateway_address, range(1, self.processes.gateways + 1))
        return flotta.AsyncClient(*addresses, timeout_ms=timeout_ms)

    @asynccontextmanager
    async def under_load(self):
        """Requests start at a fixed rate, whatever becomes of the earlier ones."""

        async def request(table, number):
            with suppress(flotta.FlottaError):  # outages fail requests, and the alerts must show it
                await (table.put("key", b"value") if number % 2 else table.get("key"))

        async def send(table):
            async with asyncio.TaskGroup() as requests:
                for number in range(sys.maxsize):
                    if self.gets_requests:
                        requests.create_task(request(table, number))
                    await asyncio.sleep(REQUEST_EVERY_S)

        async with self.client(REQUEST_TIMEOUT_MS) as client, in_background(send(client.table(TABLE))):
            yield


@asynccontextmanager
async def in_background(work):
    task = asyncio.create_task(work)
    try:
        yield
    finally:
        task.cancel()
        with suppress(asyncio.CancelledError):
            await task


@asynccontextmanager
async def monitored(folder, prometheus, labels, *, size=1, settings=None):
    """A healthy cluster with a backup: `size` coordinators and storage nodes, up to two gateways, an admin service."""
    settings = {
        "FLOTTA_COORDINATOR_TABLE_REPLICAS": str(size),
        # A new watch of the shard map counts as up from its first heartbeat on, so that interval is shortened too.
        "FLOTTA_TEST_COORDINATOR_WATCH_HEARTBEAT_MS": str(prometheus.minute_s * 500),
        **(settings or {}),
    }
    sizes = {"coordinators": size, "nodes": size, "shards": size, "gateways": min(size, 2)}
    async with running(folder, settings=settings, **sizes) as processes:
        cluster = MonitoredCluster(processes, prometheus, labels)
        await cluster.flotta("table", "create", TABLE)
        await cluster.flotta("backup", "first", "--wait")
        await cluster.restart("admin")  # it lists its backups at the start, and then only twice a minute
        cluster.publish()
        await cluster.scraped(*cluster.names)
        async with cluster.under_load():
            yield cluster
