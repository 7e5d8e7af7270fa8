"""A simulated cluster for testing programs that embed a database."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Iterable, Sequence
from string import ascii_lowercase
from types import TracebackType
from typing import Any, Final, Self, TypeVar

from flotta_replica.node.group import Founders
from flotta_replica.registry import Registry
from flotta_runtime.config.addresses import check_id
from flotta_runtime.logging import use_standard_logging
from flotta_sim.checkers import SafetyViolation
from flotta_sim.clock import US_PER_S, Scheduler, stream
from flotta_sim.loop import SimLoop, dispose_loops
from flotta_sim.network import Network, NetworkProfile
from flotta_sim.observed import InvariantChecker
from flotta_sim.outsider import Outsider
from flotta_sim.transcript import Transcript
from flotta_sim.wires import Wires
from flotta_sim.world import RaftProfile, World

from flotta_embedded.database.commands.built_in_commands import MEMBERS_MAX
from flotta_embedded.errors import Unavailable
from flotta_embedded.testing.database_node import DatabaseNode, NodeDatabase
from flotta_embedded.testing.failures import Failures

LIMIT_S: Final = 600.0
LEADER_S: Final = 60.0
LOOK_S: Final = 0.05
ENDING_S: Final = 10.0  # the time that cancelled tasks have to end
EVENTS_SHOWN: Final = 20
T = TypeVar("T")


class Cluster:
    """Several nodes, each a simulated process with a database, on one virtual clock.

    ```python
    from flotta_embedded.testing import Cluster

    def test_no_money_is_lost():
        with Cluster(registry, nodes=3, seed=7) as cluster:

            async def scenario():
                await cluster["a"].command("transfer", b"x", b"y", 5)
                cluster.power_cut("a")
                await cluster["b"].command("transfer", b"y", b"x", 3)
                cluster.restart("a")
                async with cluster["a"].read() as now:
                    assert (now.get(b"x"), now.get(b"y")) == (b"98", b"102")

            cluster.run(scenario())
    ```

    `registry` holds the commands. `nodes` is the number of nodes, which are then named "a", "b" and so on, or a list of
    names. `cluster["a"]` has the methods of `AsyncDatabase` for a program on that node.

    A minute on the cluster's clock takes a fraction of a second. The same `seed` always gives the same run: try many
    seeds, and replay one that fails. For this to work, scenarios and commands must take random numbers from
    `random.Random(seed)`. Scenarios take the time from `cluster.time`, commands from `txn.now_ms`. A command that takes
    ten real seconds is aborted, so the speed of the machine can make a difference there.
    """

    weather = NetworkProfile(tick_us=US_PER_S)
    timers = RaftProfile(tick_ms=100, election_ticks=10, heartbeat_ticks=2)  # as those of `AsyncDatabase`
    _node_type: type[DatabaseNode] = DatabaseNode

    def __init__(self, registry: Registry | None = None, *, nodes: int | Sequence[str] = 3, seed: int = 0) -> None:
        use_standard_logging()
        names = _checked(nodes)
        scheduler = Scheduler()
        transcript = Transcript(scheduler, lines_kept_max=EVENTS_SHOWN)
        numbers = range(1, len(names) + 1)
        network = Network(scheduler, transcript, stream(seed, "weather"), numbers, self.weather)
        self.world = World(scheduler, transcript, network, InvariantChecker(scheduler), self.timers, seed)
        self.wires = Wires(self.world)
        self.dead_loops: list[SimLoop] = []
        failures = self._failures = Failures(registry)
        members = tuple((name, f"{name}:1") for name in names)
        self._nodes = {name: self._node_type(self, Founders(members, name), failures.functions) for name in names}
        self._databases = {name: NodeDatabase(node, failures) for name, node in self._nodes.items()}
        self._test = Outsider(scheduler, 0)
        self._test.loop.keeps_failed = True

    def __enter__(self) -> Self:
        """All nodes take part from here on."""
        try:
            for node in self._nodes.values():
                node.start()
            self.run(self._all_open())
        except BaseException:
            self._dispose()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._dispose()

    # --- what happens -----------------------------------------------------------------------------------------------

    def run(self, scenario: Coroutine[Any, Any, T], *, limit_s: float = LIMIT_S) -> T:
        """Run a scenario, and return its result. Tasks that it leaves behind are cancelled.

        Raises TimeoutError if it takes longer than `limit_s` on the cluster's clock, and any exception of a task that
        was never awaited.
        """
        if asyncio._get_running_loop() is not None:
            scenario.close()
            raise RuntimeError("a cluster has an event loop of its own: run scenarios from an ordinary function")
        loop = self._test.loop
        task = loop.create_task(scenario, name="scenario")
        try:
            has_ended = self._pass([task], limit_s)
            left = loop.unfinished()
            for other in left:
                other.cancel()
            self._pass(left, ENDING_S)
            unseen = [error for error in loop.unseen() if error is not task._exception]
            if not has_ended:
                text = f"the scenario did not end within {limit_s:g} s on the cluster's clock"
                cause = unseen[0] if unseen else _where(task)  # perhaps it waits for a task that has failed
                raise TimeoutError(f"{text}; the cause of this error shows where it was") from cause
            result: T = task.result()
            if unseen:
                raise unseen[0]
            return result
        except SafetyViolation as fault:
            fault.add_note("This is a fault of the database or of its simulation, not of the test.")
            self._add_events(fault)
            raise
        except BaseException as error:
            self._add_events(error)
            raise

    async def sleep(self, seconds: float) -> None:
        """Wait on the cluster's clock. `asyncio.sleep` does the same here."""
        await asyncio.sleep(seconds)

    @property
    def time(self) -> float:
        """The seconds on the cluster's clock since its start."""
        return self.world.scheduler.now_us / US_PER_S

    # --- nodes ------------------------------------------------------------------------------------------------------

    @property
    def names(self) -> list[str]:
        """The names of all nodes, whether they are up or not."""
        return list(self._nodes)

    def __getitem__(self, name: str) -> NodeDatabase:
        self._node(name)
        return self._databases[name]

    async def leader(self) -> str:
        """The name of the leader. Waits until a majority of the nodes knows one. Raises Unavailable if there is none
        within a minute."""
        until_s = self.time + LEADER_S
        while self.time < until_s:
            said = [node.leader for node in self._databases.values()]
            for name in self._databases:
                if self._databases[name].is_leader and 2 * said.count(name) > len(said):
                    return name
            await asyncio.sleep(LOOK_S)
        raise Unavailable(f"there has been no leader for {LEADER_S:g} s")

    def is_up(self, name: str) -> bool:
        """Whether the node's process runs, even if it is paused or still starting."""
        return self._node(name).alive

    def crash(self, name: str) -> None:
        """Kill the process of a node. The disk keeps everything that the process had written. Does nothing if the node
        is down."""
        self._end(name, power=False, why="the test crashed it")

    def power_cut(self, name: str) -> None:
        """Kill the process of a node, and lose some of the writes that were not synced. The seed decides which."""
        self._end(name, power=True, why="the test cut its power")

    def restart(self, name: str) -> None:
        """Start a node again. If it is up, it is killed first. Its coroutines wait until it has joined, and raise
        Unavailable if that takes too long. `revision`, `is_caught_up` and `snapshot_now` do not wait: they raise
        DatabaseClosed until then."""
        self._end(name, power=False, why="the test restarted it")
        self._node(name).start()

    def pause(self, name: str) -> None:
        """Suspend a process, as if it were swapped out or in a debugger. Its coroutines wait. All other calls still
        answer, from the state in which it stopped."""
        self._node(name).pause()

    def resume(self, name: str) -> None:
        """Resume a paused process."""
        self._node(name).resume()

    def set_clock(self, name: str, ahead_s: float) -> None:
        """Skew a node's wall clock by this much, until it is set again. Commands see the clock of the leader, except
        that their time never goes back."""
        self._node(name).wall_offset_ms = int(ahead_s * 1000)

    def partition(self, *sides: Iterable[str]) -> None:
        """Divide the nodes, so that only nodes of the same side reach each other: `partition(["a"], ["b", "c"])`. Nodes
        that are not named form a side of their own. Replaces an earlier partition."""
        named = [[self._node(name).number for name in ([side] if isinstance(side, str) else side)] for side in sides]
        if len(every := [number for side in named for number in side]) > len(set(every)):
            raise ValueError("partition names a node twice")
        others = [node.number for node in self._nodes.values() if node.number not in every]
        self.world.network.divide([*named, others])
        side_names = (
            " ".join(name for name in self._nodes if self._nodes[name].number in side) for side in (*named, others)
        )
        self.world.transcript.note("network", f"partition: {' | '.join(side for side in side_names if side)}")

    def heal(self) -> None:
        """End the partition."""
        self.world.network.heal()

    # --- inside -----------------------------------------------------------------------------------------------------

    def _node(self, name: str) -> DatabaseNode:
        if asyncio.iscoroutine(name):
            name.close()
            raise TypeError("`leader` is a coroutine function: write `await cluster.leader()`")
        node = self._nodes.get(name)
        if node is None:
            raise KeyError(f"there is no node {name!r}; there are {', '.join(self._nodes)}")
        return node

    def _end(self, name: str, *, power: bool, why: str) -> None:
        node = self._node(name)
        if node.alive:
            node.crash(power=power, why=why)

    def _dispose(self) -> None:
        alive = [node.loop for node in self._nodes.values() if node.loop is not None]
        dispose_loops([*self.dead_loops, *alive, self._test.loop])

    def _pass(self, tasks: Sequence[asyncio.Future[Any]], limit_s: float) -> bool:
        """Run the simulation until the tasks have ended. False if they take longer than `limit_s`."""
        scheduler = self.world.scheduler
        until_us = scheduler.now_us + int(limit_s * US_PER_S)
        for task in tasks:
            while not task.done():
                if scheduler.now_us > until_us:
                    return False
                scheduler.step()
                if self._failures.interrupt is not None:
                    raise self._failures.interrupt
        return True

    async def _all_open(self) -> None:
        await asyncio.gather(*(database.barrier() for database in self._databases.values()))

    def _add_events(self, error: BaseException) -> None:
        """Add the last events of the cluster to an error."""
        transcript = "\n".join(self.world.transcript.tail())
        error.add_note(
            f"The cluster with seed {self.world.seed}, until {self.time:.3f} s after its start:\n{transcript}"
        )


def _where(task: asyncio.Task[Any]) -> BaseException | None:
    """An error whose traceback shows where a cancelled task was."""
    try:
        task.result()
    except BaseException as error:
        return error
    return None


def _checked(nodes: int | Sequence[str]) -> list[str]:
    names = list(ascii_lowercase[:nodes]) if isinstance(nodes, int) else list(nodes)
    if not 1 <= len(names) <= MEMBERS_MAX:
        raise ValueError(f"nodes is {nodes}; there can be 1 to {MEMBERS_MAX}")
    for name in names:
        check_id(name)
    if len(set(names)) < len(names):
        raise ValueError("nodes has the same name twice")
    return names
