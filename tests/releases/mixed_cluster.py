"""A real cluster of two releases under a light load, while hours pass by its clocks: all replicas must stay equal.

    .venv/bin/python tests/releases/mixed_cluster.py /path/to/a/checkout/of/the/other/release

Both checkouts need their environments (`make build`), and the machine a C compiler, for the clock.

The nodes begin as the other release; each in turn is restarted as this one. Every shard is led by each node in turn,
and group time passes in small steps and in pauses longer than a request id is remembered. In between the shards split
and merge, first under the other release's coordinators. Under those of this release they split again, with an early
copy on two nodes and none on the third. As soon as one node is of this release, a live copy follows all rows.
Jobs are enqueued before the last node is upgraded, and consumed afterwards.

Finally all processes run this release: the shards split once more, and the cluster gains a table. `flotta check`
compares the replicas after each split and merge, and this script every row that they stored in the end, including those
for request ids and times.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import random
import signal
import struct
import subprocess
import sys
import tempfile
import time
from collections import Counter
from functools import partial
from itertools import chain, cycle
from mmap import mmap
from pathlib import Path

from flotta import AsyncClient, AsyncLive, AsyncTransaction
from flotta.command_line.admin_api import AdminApi
from flotta.errors import FlottaError
from flotta_runtime.tls.process_tls import TlsFiles

from tests.harness.client.command_line import Operator
from tests.harness.cluster.other_release import start_other_release
from tests.harness.cluster.process_cluster import ProcessCluster, replicas_equal, until
from tests.releases.recording.release_log import KINDS, digest_of_rows
from tests.releases.recording.release_replica import Stored, stored_replicas
from tests.releases.recording.release_wire import OWN

CLOCK_SOURCE = Path(__file__).parent / "moved_clock.c"
STEP_S = 50  # an id may be a minute ahead of a shard's time
REST_S = 2  # then nodes hear of each other's clocks
PAUSE_S = 13 * 60
SHARDS = 4
ROWS = 100  # of the table that is made in the end
EARLIER = ("coordinator-2", "coordinator-3", "node-1", "node-2", "node-3", "gateway")  # begin as the other release
NODES = ("node-1", "node-2", "node-3")
WRITERS = 8
NUMBERS = struct.Struct("=qq")
TTLS_MS = (None, None, None, 500, 40_000, 400_000, 2_000_000)


class Clock:
    """The wall clock of all processes that were started with `variables`."""

    def __init__(self, folder: Path) -> None:
        library, file = folder / "clock.so", folder / "clock"
        if not library.exists():
            subprocess.run(["cc", "-O2", "-shared", "-fPIC", "-o", library, CLOCK_SOURCE], check=True)
            file.write_bytes(NUMBERS.pack(0, 0))
        self.variables = {"LD_PRELOAD": f"{library}", "MOVED_CLOCK": f"{file}"}
        self.ahead_s = 0
        with file.open("r+b") as opened:
            self._numbers = mmap(opened.fileno(), NUMBERS.size)

    async def step(self, seconds: int) -> None:
        self.ahead_s += seconds
        NUMBERS.pack_into(self._numbers, 0, self.ahead_s * 10**9, 0)
        await asyncio.sleep(REST_S)

    async def stop(self) -> None:
        """Nothing falls due any more."""
        NUMBERS.pack_into(self._numbers, 0, self.ahead_s * 10**9, time.time_ns())
        await asyncio.sleep(REST_S)


class Load:
    """Clients that put, delete, and repeat themselves."""

    def __init__(self, addresses: list[str]) -> None:
        self._addresses = addresses
        self.outcomes: Counter[str] = Counter()
        self.paused = self.stopping = False

    async def run(self) -> None:
        async with asyncio.TaskGroup() as group:
            for number in range(WRITERS):
                group.create_task(self._write(random.Random(number), self._addresses[number % len(self._addresses)]))

    async def transfer(self, client: AsyncClient, pair: tuple[str, str]) -> None:
        async def add_to_both(t: AsyncTransaction[bytes]) -> None:
            await asyncio.gather(t.increment(pair[0], -1), t.increment(pair[1]))

        while True:
            await client.transact(add_to_both, timeout_ms=60_000)

    async def _write(self, chosen: random.Random, address: str) -> None:
        async with AsyncClient(address) as client:
            while not self.stopping:
                if self.paused:
                    await asyncio.sleep(0.1)
                    continue
                key, request_id = f"key-{chosen.randrange(2_000)}", f"order-{chosen.randrange(300)}"
                try:
                    if chosen.random() < 0.15:
                        await client.delete(key)
                    elif chosen.random() < 0.2:
                        await client.put(key[:6], request_id, request_id=request_id)
                    elif chosen.random() < 0.3:
                        await client.transact(partial(move, key, f"key-{chosen.randrange(2_000)}"))
                        self.outcomes["of these, transactions"] += 1
                    else:
                        await client.put(key, "v" * chosen.randrange(200), ttl_ms=chosen.choice(TTLS_MS))
                    self.outcomes["done"] += 1
                except FlottaError as error:
                    self.outcomes[f"{type(error).__name__}: {error}"[:120]] += 1
                await asyncio.sleep(0.05)


async def move(source: str, target: str, t: AsyncTransaction[bytes]) -> None:
    entry = await t.get(source)
    t.delete(source)
    t.put(target, entry.value if entry else b"", ttl_ms=TTLS_MS[-1])


class MixedCluster:
    """The cluster, and which release each process is of."""

    def __init__(self, folder: Path, other: Path, clock: Clock) -> None:
        self.processes = ProcessCluster(folder, shards=SHARDS)
        self.operator = Operator(self.processes, folder / "flotta.toml")
        self.load = Load([self.processes.gateway_address(1), self.processes.gateway_address(2)])
        self.led: Counter[str] = Counter()  # looks at shards, by the release of their leaders
        self._turns = cycle(NODES)
        self._clock = clock
        self._other = other
        self._queue_shards = 0
        self._upgraded: set[str] = set()

    async def start(self) -> None:
        await start_other_release(self.processes, self._other, *EARLIER)
        await self.processes.command("start")
        await self.processes.command("bootstrap")

    async def upgrade(self, name: str) -> None:
        """Its data stays."""
        os.kill(self.processes.pid(name), signal.SIGTERM)

        async def ended() -> bool:
            return not self.processes.alive(name)

        await until(ended, f"{name} ends")
        self._upgraded.add(name)
        await self.processes.command("start", name)
        if name != "gateway":  # its peers may restart once it has caught up
            await self.operator.run("may-restart", f"{name[:-1]}{int(name[-1]) % 3 + 1}", "--wait", "--wait-max", "2m")
        print(f"{name} is of this release now", flush=True)

    async def pass_time(self, steps: int) -> None:
        """A silence, then small steps under load, in which every shard is led by each node in turn."""
        self.load.paused = True
        await self._clock.step(PAUSE_S)
        self.load.paused = False
        for _ in range(steps):
            shards = await self.processes.shards()
            for shard in shards.values():
                self.led["other" if shard["leader"] in {*NODES} - self._upgraded else "this"] += 1
            await asyncio.to_thread(self._rotate, list(shards))
            await self._clock.step(STEP_S)
        print(f"{self._clock.ahead_s // 60} minutes on, shards led by {dict(self.led)}; writes:", flush=True)
        for outcome, count in self.load.outcomes.most_common():
            print(f"  {count:>7} {outcome}", flush=True)

    def _rotate(self, shards: list[str]) -> None:
        key = (self.processes.folder / "data" / "admin-api-key").read_text().strip()
        admin = AdminApi(f"http://127.0.0.1:{self.processes.admin_port}", key, 10_000, TlsFiles())
        for shard, node in zip(shards, self._turns, strict=False):
            admin.post("admin", "shards", shard, "leader", text=node)

    async def reshard(self, shards: int) -> None:
        """Under load. The check needs a pause, because it compares replicas only at equal log positions."""
        await self.operator.run("reshard", f"{shards}", "--wait", "--timeout", "2m")
        self.processes.shard_count = shards + self._queue_shards
        self.load.paused = True
        await replicas_equal(self.processes)
        states = [shard["state"] for shard in json.loads(await self.operator.run("check", "--json"))["shards"]]
        self.load.paused = False
        if states != ["AGREE"] * self.processes.shard_count:
            raise RuntimeError(f"`flotta check` found {states}")
        copies = {node: self.processes.log(node).count("children copied") for node in NODES}
        print(f"{shards} shards, whose replicas agree; splits by this release so far: {copies}", flush=True)

    async def recover_transactions(self) -> None:
        """Freeze each gateway amid transfers. The shards must end its attempts, and keep each transfer whole."""
        pairs = [(f"debit-{number}", f"debit-{number}a") for number in range(16)]
        for number, name in ((1, "gateway"), (2, "gateway-2")):
            frozen, other = (AsyncClient(self.processes.gateway_address(n)) for n in (number, 3 - number))
            async with frozen, other, asyncio.TaskGroup() as group:
                tasks = [group.create_task(self.load.transfer(frozen, pair)) for pair in pairs]
                await asyncio.sleep(2)
                os.kill(self.processes.pid(name), signal.SIGSTOP)
                try:
                    began_s = time.monotonic()
                    rows = await other.transact(lambda t: t.get_many(chain(*pairs)), timeout_ms=30_000)
                finally:
                    os.kill(self.processes.pid(name), signal.SIGCONT)
                for task in tasks:
                    task.cancel()
            balances = [int(row.value) for row in rows if row]
            if sum(balances) or not balances:
                raise RuntimeError(f"the transfers through {name} have left {balances}")
            print(f"{name} froze: its transfers were whole after {time.monotonic() - began_s:.1f} s", flush=True)

    async def enqueue_jobs(self, client: AsyncClient) -> None:
        """While one node is of the other release."""
        queue = client.queue("mail", int)
        await queue.put_many(range(ROWS), timeout_ms=60_000)
        self._queue_shards = 1
        async with queue.consume() as consumer:
            jobs = await consumer.take(ROWS // 2, timeout_ms=60_000)
            await consumer.release(jobs)
        if not jobs:
            raise RuntimeError("a take beside the other release got no job")
        print(f"a take beside the other release got {len(jobs)} jobs", flush=True)

    async def consume_jobs(self, client: AsyncClient) -> None:
        """Once every process is of this release."""
        values = []
        async with client.queue("mail", int).consume(prefetch=10, idle_ms=2_000) as consumer:
            async for job in consumer:
                values.append(job.value)
                await job.ack()
        if values != list(range(ROWS)):
            raise RuntimeError(f"the queue delivered {values}")
        print(f"{ROWS} jobs from before the upgrade ran once, in order", flush=True)

    async def gain_a_table(self) -> None:
        """Once every process is of this release."""
        addresses = [self.processes.gateway_address(1), self.processes.gateway_address(2)]
        async with AsyncClient(*addresses, timeout_ms=60_000) as client:
            before = await client.count()
            await client.create_table("orders")
            self.processes.shard_count += 1  # the table's own
            orders = client.table("orders")
            await orders.put_many({f"order:{number}": "paid" for number in range(ROWS)})
            counts = (await orders.increment("orders", ROWS), await orders.count("order:"))
            after = await client.count()
        if counts != (ROWS, ROWS) or not 0 < after <= before:  # some expire
            raise RuntimeError(f"the new table has {counts}, and default {after} keys after {before}")
        print(f"a table was made beside {before} keys, written and read", flush=True)

    async def end(self) -> dict[str, list[Stored]]:
        """Nothing falls due any more, so nothing is written: all replicas must hold the same. What they stored."""
        if len(self.led) < 2:
            raise RuntimeError(f"shards were led by {dict(self.led)} alone")
        await self._clock.stop()
        await replicas_equal(self.processes)
        print(await self.operator.run("check"), flush=True)
        await self.processes.command("stop")
        return {node: list(stored_replicas(self.processes.folder / "data" / node)) for node in NODES}


def compare(stored: dict[str, list[Stored]]) -> None:
    """SystemExit with what differs."""
    found = {
        node: {replica.group: digest_of_rows(replica.rows) for replica in replicas} for node, replicas in stored.items()
    }
    different = []
    for group in sorted(set().union(*found.values())):
        for kind in KINDS.values():
            held = {node: groups.get(group, {}).get(kind, [0, b""]) for node, groups in found.items()}
            counts = ", ".join(f"{count} on {node}" for node, (count, _) in held.items())
            if kind == KINDS[OWN]:
                continue  # how far it had come when its process ended
            if len({digest for _, digest in held.values()}) > 1:
                different.append(f"{group}: {kind} are not the same: {counts}")
            elif any(count for count, _ in held.values()):
                print(f"{group}: {kind} are the same: {counts}")
    if different or not any(found.values()):
        raise SystemExit("\n".join(different) or "no rows were stored")


async def is_whole(live: AsyncLive[bytes], client: AsyncClient) -> None:
    """Returns once a live copy has the rows of the cluster."""

    async def has_all() -> bool:
        return live == {entry.key: entry.value async for entry in client.scan()}

    await until(has_all, "the live copy has all rows")
    print(f"a live copy has all {len(live)} rows", flush=True)


async def run(folder: Path, other: Path, clock: Clock) -> None:
    cluster = MixedCluster(folder, other, clock)
    try:
        await cluster.start()
        async with asyncio.TaskGroup() as group, AsyncClient(cluster.processes.gateway_address(2)) as client:
            group.create_task(cluster.load.run())
            await cluster.pass_time(8)
            await cluster.upgrade("node-1")
            live = await client.table("default").live()
            await cluster.pass_time(20)
            await cluster.reshard(2 * SHARDS)
            await cluster.upgrade("node-2")
            await cluster.pass_time(20)
            await cluster.recover_transactions()
            await cluster.reshard(SHARDS)
            for name in ("coordinator-2", "coordinator-3"):
                await cluster.upgrade(name)
            await cluster.reshard(2 * SHARDS)
            await cluster.pass_time(4)
            await cluster.enqueue_jobs(client)
            for name in ("node-3", "gateway"):
                await cluster.upgrade(name)
            await cluster.reshard(4 * SHARDS)
            await cluster.pass_time(4)
            cluster.load.stopping = True
            await is_whole(live, client)
            await cluster.consume_jobs(client)
        await cluster.gain_a_table()
        stored = await cluster.end()
    except BaseException:
        print(cluster.processes.tails())
        raise
    finally:
        await cluster.processes.end()
    compare(stored)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("other", type=Path, help="a checkout of the other release")
    other = parser.parse_args().other.resolve()
    if "MOVED_CLOCK" in os.environ:
        folder = Path(os.environ["MOVED_CLOCK"]).parent
        asyncio.run(run(folder, other, Clock(folder)))
        return 0
    with tempfile.TemporaryDirectory() as made:
        variables = {**os.environ, **Clock(Path(made)).variables}
        return subprocess.run([sys.executable, *sys.argv], env=variables, check=False).returncode


if __name__ == "__main__":
    sys.exit(main())
