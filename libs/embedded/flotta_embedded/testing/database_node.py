"""A program with a database, in a simulated cluster: the parts of `AsyncDatabase` over a Raft host that is driven by
hand.

The formation of the cluster, the links between Raft hosts and TLS are missing.
The simulation's observer compares the states of the nodes.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine
from functools import partial
from typing import Any, Final, TypeVar

from flotta_cluster.requests.omitted import OMITTED
from flotta_consensus.api import Members, ReadReady, replica_id
from flotta_consensus.levels import LEVEL
from flotta_proto.flotta import database_pb2_grpc
from flotta_replica.generations import current
from flotta_replica.machine import Machine
from flotta_replica.node.forwarding import Forwarder
from flotta_replica.node.group import Founders, Role
from flotta_replica.range_arguments import checked_prefix
from flotta_runtime.process.tasks import Supervisor
from flotta_sim.clock import US_PER_S
from flotta_sim.cluster_node import ClusterContext, ClusterNode, supervised
from flotta_sim.groups import SimGroups
from flotta_sim.loop import SimLoop
from flotta_sim.node import SimNode
from flotta_sim.observed import ObservedMachine

from flotta_embedded.database.async_calls import TIMEOUT_MS, AsyncDatabaseCalls
from flotta_embedded.database.async_database import BARRIER_MS, GROUP, SPACE, START_TIMEOUT_MS
from flotta_embedded.database.commands.command_txn import checked_table
from flotta_embedded.database.commands.registered_commands import RegisteredCommands
from flotta_embedded.database.database_core import DatabaseCore
from flotta_embedded.database.layout import FOUNDERS_MAX, HEAD, MEMBERS, encode_members
from flotta_embedded.database.members import MemberList, founder_rows
from flotta_embedded.database.membership import Membership
from flotta_embedded.database.peer_service import DatabaseService
from flotta_embedded.database.round_applier import RoundApplier
from flotta_embedded.database.watches import AsyncWatch, Change, HistoryReader
from flotta_embedded.errors import CommandError, DatabaseClosed, Unavailable
from flotta_embedded.testing.failures import Failures

COMMAND_LIMIT_MS: Final = 10_000
"""In real time. Only a command that hangs reaches this limit."""
T = TypeVar("T")


class DatabaseNode(ClusterNode):
    """A node of a simulated database cluster. `core` exists while the node takes part."""

    def __init__(
        self, cluster: ClusterContext, founders: Founders, functions: RegisteredCommands, number: int = 0
    ) -> None:
        """Only a node that is not a founder needs a `number`."""
        super().__init__(cluster, number or founders.node_num, founders.node_id, cluster.world.observer)
        self.core: DatabaseCore | None = None
        self.membership: Membership | None = None
        self.reason = "use the cluster as a context manager"  # why there is no core
        self._founders = founders
        self._functions = functions
        self._takes_part = asyncio.Event()
        self._asked: dict[asyncio.Future[Any], None] = {}

    def replica_of(self, group: int) -> int:
        return replica_id(self.number, 1)

    def peer(self, node_num: int) -> SimNode | None:
        return self.world.nodes.get(node_num)

    def takes(self, node_num: int) -> bool:
        return self._host is not None

    def dropped(self) -> None:
        super().dropped()
        self.core = None

    def crash(self, *, power: bool, why: str) -> None:
        super().crash(power=power, why=why)
        self.reason = f"{why}, {self.world.scheduler.now_us / US_PER_S:.3f} s after the start"
        for answer in self._asked:
            if not answer.done():
                text = f"{self.name} went down before it had answered: {self.reason}; the outcome is unknown"
                answer.set_exception(DatabaseClosed(text))

    async def ask(self, work: Callable[[DatabaseCore], Coroutine[Any, Any, T]]) -> T:
        """Run a coroutine inside the process for a caller outside of it."""
        if self.loop is None:
            raise DatabaseClosed(f"{self.name} is down: {self.reason}")
        answer: asyncio.Future[T] = asyncio.get_running_loop().create_future()

        def forward_result(task: asyncio.Future[Any]) -> None:
            if answer.done():
                return
            if (error := task.exception()) is not None:
                answer.set_exception(error)
            else:
                answer.set_result(task.result())

        task = self.loop.create_task(self._once_open(work))
        task.add_done_callback(forward_result)
        self._asked[answer] = None
        try:
            return await answer
        finally:
            del self._asked[answer]
            task.cancel()

    async def _once_open(self, work: Callable[[DatabaseCore], Coroutine[Any, Any, T]]) -> T:
        try:
            async with asyncio.timeout(START_TIMEOUT_MS / 1000):
                await self._takes_part.wait()
        except TimeoutError:
            raise Unavailable(f"{self.name} could not start in time: most nodes did not answer") from None
        if self.core is None:
            raise RuntimeError("a node that takes part has a core")
        return await work(self.core)

    # --- the process ------------------------------------------------------------------------------------------------

    def _open(self) -> None:
        self.reason = "it is starting"
        self._takes_part = asyncio.Event()
        super()._open()

    async def main(self, loop: SimLoop) -> None:
        members = self._member_list()
        applier = RoundApplier()
        machine = self._open_machine(applier)
        members.attach(machine)
        delay_ms = self.world.raft.apply_delay_ms
        driver = self.open_host(self.number, {GROUP: machine.applied_index()}, apply_delay_ms=delay_ms)
        groups = SimGroups(self, lambda group, made: self._observed(machine))
        known = set(self.host.groups())
        if GROUP in known:
            observed = self._observed(machine)
            driver.open_group(GROUP, observed)
            observed.report()
        self.shipping.opened(known)
        role = Role(members)
        service = DatabaseService(members)
        core = DatabaseCore(
            self.name,
            GROUP,
            groups,
            machine,
            applier,
            role,
            self._functions,
            lambda work: loop.run_in_executor(None, work),
            self.clock,
            Forwarder(self.dial(), "node"),
            COMMAND_LIMIT_MS,
            lambda: LEVEL,
            self.rng.randbytes(8),
            at_once_s=COMMAND_LIMIT_MS / 1000,  # where a command runs must not depend on the speed of the machine
        )
        groups.on_role(role.take)
        service.attach(core, "simulated")
        server: Any = self.server
        database_pb2_grpc.add_DatabaseServicer_to_server(service, server)
        if GROUP not in known:
            await groups.create_group(GROUP, self.replica_of(GROUP), machine.members().voters, machine)
        supervisor = await supervised("database", self)
        for name, task in core.tasks().items():
            supervisor.spawn(name, task())
        self.membership = Membership(core, GROUP, self.number, members, self.dial())
        self._follow_members(supervisor, self.membership)
        while not isinstance(await groups.read_barrier(GROUP, BARRIER_MS), ReadReady):  # noqa: ASYNC110 - asks again
            await asyncio.sleep(0.02)
        await self.membership.until_voter()
        self.core = core
        self._takes_part.set()
        await supervisor.wait()

    def _member_list(self) -> MemberList:
        return MemberList(self._founders)

    def _follow_members(self, supervisor: Supervisor, membership: Membership) -> None:
        """The members of a `Cluster` never change, so it saves the timers of `membership.run`."""

    def _open_machine(self, applier: RoundApplier) -> Machine:
        engine = self.durable.engine
        registry = applier.registry()
        if current(engine, SPACE) is not None:
            return Machine.open(engine, SPACE, registry, failpoints=self.failpoints)
        if self.number > FOUNDERS_MAX:
            return Machine.create_empty(engine, SPACE, registry, failpoints=self.failpoints)
        members = Members(voters=self._founders.replicas)
        rows = [(MEMBERS, encode_members(founder_rows(self._founders), FOUNDERS_MAX))]
        return Machine.create(engine, SPACE, registry, members=members, rows=rows, failpoints=self.failpoints)

    def _observed(self, machine: Machine) -> ObservedMachine:
        return ObservedMachine(self.number, GROUP, machine, self.observer, lambda: machine.kept_row(HEAD) or b"")


class NodeDatabase(AsyncDatabaseCalls):
    """The database of one node, as the program there uses it. While the node is down, or if it goes down meanwhile,
    calls raise DatabaseClosed, but `leader` is None, and `is_leader` False. While it starts or is paused, coroutines
    wait; they raise Unavailable if a start takes too long. During a start, `revision`, `is_caught_up` and
    `snapshot_now` raise DatabaseClosed."""

    def __init__(self, node: DatabaseNode, failures: Failures) -> None:
        self._node = node
        self._failures = failures

    async def command(self, name: str, *arguments: Any, timeout_ms: int = TIMEOUT_MS, request_id: str = "") -> Any:
        """See `AsyncDatabaseCalls`. If the command raised another exception than CommandError, that is the cause of the
        CommandError here, with its traceback."""
        try:
            return await super().command(name, *arguments, timeout_ms=timeout_ms, request_id=request_id)
        except CommandError as refusal:
            self._failures.explain(refusal)
            raise

    def watch(
        self, prefix: bytes = OMITTED, *, table: str = OMITTED, after: int | None = None
    ) -> AsyncIterator[Change]:
        """See `AsyncDatabaseCalls`. Raises DatabaseClosed if the node goes down: watch again after the last
        revision."""
        prefix = checked_prefix(prefix)
        table = checked_table(table)
        begun: tuple[DatabaseCore, HistoryReader] | None = None

        async def peek(received: int, core: DatabaseCore) -> Change:
            nonlocal begun

            async def keep(for_ms: int) -> int:
                return int(await core.client.command("db.keep_history", (for_ms,), TIMEOUT_MS))

            first_core, reader = begun = begun or (core, core.history(table, prefix, after, keep))
            if core is not first_core:
                raise DatabaseClosed(f"{self._node.name} was restarted: watch again, after the last revision")
            return await reader.peek(received)

        return AsyncWatch(lambda received: self._run(partial(peek, received)))

    async def _run(self, work: Callable[[DatabaseCore], Coroutine[Any, Any, T]]) -> T:
        return await self._node.ask(work)

    def _open(self) -> DatabaseCore:
        if self._node.core is None:
            raise DatabaseClosed(f"{self._node.name} is down: {self._node.reason}")
        return self._node.core
