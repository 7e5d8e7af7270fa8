"""A whole cluster in this process, for tests of what it answers: production code of coordinators, storage nodes and a
gateway, over the simulated engine, disks, network and clock, where nothing fails.

    with calm_cluster() as cluster:
        put = cluster.call(KvGatewayStub, "Put", PutRequest(key=b"k", value=b"v", options=WriteOptions(ttl_ms=500)))
        cluster.wait(600)  # virtual: it takes as long as the work that is done meanwhile

It starts in a fraction of a second, and a call takes a millisecond or two. What only real processes show (transports,
flow control, RocksDB, signals) is for tests/integration and tests/e2e.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import replace
from typing import Any, TypeVar

from flotta_sim.clock import US_PER_MS, US_PER_S
from flotta_sim.muted_logs import muted_logs
from flotta_sim.network import NetworkProfile
from flotta_sim.outsider import Outsider
from flotta_sim.rpc import SimChannel
from flotta_sim.world import RaftProfile
from flotta_storage.replicas.clock_filter import LEAP_MS

from tests.harness.sim.profile import ClockProfile, FaultProfile
from tests.simulation.worlds.cluster.profile import ClusterProfile
from tests.simulation.worlds.cluster.world import ClusterWorld

OUTSIDER = 2_001
WORK_MS_MAX = 120_000
T = TypeVar("T")


def calm(shards: int, nodes: int, factor: int, leap_ms: int, gateways: int) -> ClusterProfile:
    """No faults, no operators' orders, no clients but the test."""
    return ClusterProfile(
        seed=1,
        nodes=nodes,
        spares=0,
        gateways=gateways,
        shards=shards,
        factor=factor,
        clients=0,
        think_mean_ms=1,
        run_ms=0,
        event_every_ms=1_000,
        events=(),
        any_count=False,
        catch_up_entries=256,
        network=NetworkProfile(),
        faults=FaultProfile(),
        raft=RaftProfile(),
        clocks=ClockProfile(believed_after_ms=leap_ms),
    )


class CalmCluster:
    """`world` is the simulated cluster: its nodes, their replicas, the committed map."""

    def __init__(self, world: ClusterWorld) -> None:
        self.world = world
        self._outsider = Outsider(world.world.scheduler, OUTSIDER)

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        """Run a client's coroutine to its end; virtual time passes meanwhile."""
        scheduler = self.world.world.scheduler
        until_us = scheduler.now_us + WORK_MS_MAX * US_PER_MS
        task = self.begin(work)
        while not task.done():
            if scheduler.now_us > until_us:
                raise TimeoutError(f"it did not end within {WORK_MS_MAX} ms of virtual time")
            scheduler.step()
        return task.result()  # type: ignore[no-any-return]  # a task of SimLoop has no type of its result

    def begin(self, work: Coroutine[Any, Any, T]) -> Any:
        """Let a client's coroutine run beside what comes; its task."""
        return self._outsider.loop.create_task(work)

    def channel(self, address: str = "", token: str | None = None) -> Any:
        """What stubs take. By default to the gateway; to any other process with its address, and the internal token."""
        return SimChannel(self.world.wires, self._outsider, address or self.world.gateways[0].address, token)

    def call(self, stub: Any, method: str, request: Any, *, timeout: float = 5, address: str = "") -> Any:
        """One call to its answer; AioRpcError where gRPC itself says no."""
        client = stub(self.channel(address))
        return self.run(getattr(client, method)(request, timeout=timeout))

    def wait(self, ms: int) -> None:
        scheduler = self.world.world.scheduler
        scheduler.run_until(scheduler.now_us + ms * US_PER_MS)

    def until(
        self,
        condition: Callable[[], object],
        timeout_ms: int = 120_000,
        *,
        step_ms: int = 10,
        describe: Callable[[], object] = str,
    ) -> None:
        """Advances virtual time until the condition is true. After a timeout, `describe` reports the state."""
        for _ in range(timeout_ms // step_ms):
            if condition():
                return
            self.wait(step_ms)
        raise AssertionError(f"not within {timeout_ms} ms of virtual time. {describe()}")


def calm_cluster(
    *, shards: int = 2, nodes: int = 3, factor: int = 3, leap_ms: int = LEAP_MS, gateways: int = 1
) -> AbstractContextManager[CalmCluster]:
    """One that is whole, with a table of so many shards. Nodes believe clocks that have leapt for `leap_ms`."""
    return _running(calm(shards, nodes, factor, leap_ms, gateways))


def small(
    *, shards: int = 1, nodes: int = 1, leap_ms: int = LEAP_MS, gateways: int = 1, ticks: bool = False
) -> ClusterProfile:
    """For tests that wait long: most of the cost of virtual time is the heartbeats of idle Raft groups. It has one
    coordinator, a replica of each shard on every node, and fewer heartbeats. An election begins after 1 to 2 s."""
    raft = RaftProfile(tick_ms=200, election_ticks=5)
    network = NetworkProfile(tick_us=US_PER_S)  # it draws no faults
    profile = calm(shards, nodes, nodes, leap_ms, gateways)
    return replace(profile, coordinators=1, slowdown=3, raft=raft, network=network, ticks_schedules=ticks)


def small_cluster(*, skips_groups: bool = False, **sizes: int) -> AbstractContextManager[CalmCluster]:
    """A whole cluster with the profile `small`."""
    return _running(replace(small(**sizes), skips_groups=skips_groups))


@contextmanager
def _running(profile: ClusterProfile) -> Iterator[CalmCluster]:
    with muted_logs():
        world = ClusterWorld(profile)
        try:
            world.start_without_load()
            yield CalmCluster(world)
            if world.failure is not None:
                raise world.failure
        finally:
            world.dispose()
