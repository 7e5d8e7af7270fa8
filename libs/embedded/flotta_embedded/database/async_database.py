"""The embedded database of an asyncio program."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Coroutine, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, Self

from flotta_consensus.api import ReadReady
from flotta_replica.function_threads import FunctionThreads
from flotta_replica.node.formation import NodeKind
from flotta_replica.node.forwarding import Forwarder
from flotta_replica.node.group import Founders
from flotta_replica.node.group_node import GroupNode, NodeOptions
from flotta_replica.registry import Registry
from flotta_runtime.clock import SYSTEM_CLOCK
from flotta_runtime.config.addresses import check_address, check_id
from flotta_runtime.errors import StartupError
from flotta_runtime.logging import get_logger, use_standard_logging
from flotta_runtime.release import release
from flotta_runtime.rpc.server import GrpcService, service_of
from flotta_runtime.threads import to_thread
from flotta_runtime.tls.process_tls import Tls, TlsError, TlsFiles

from flotta_embedded.database import forks
from flotta_embedded.database.async_calls import TIMEOUT_MS, AsyncDatabaseCalls
from flotta_embedded.database.commands.built_in_commands import built_in
from flotta_embedded.database.commands.registered_commands import RegisteredCommands
from flotta_embedded.database.database_core import DatabaseCore
from flotta_embedded.database.layout import FOUNDERS_MAX, MEMBERS, encode_members
from flotta_embedded.database.members import MemberList, checked_peers, founder_rows, port_to_bind
from flotta_embedded.database.membership import Membership
from flotta_embedded.database.node_tasks import NodeTasks, admission
from flotta_embedded.database.peer_service import DatabaseService
from flotta_embedded.database.port_security import PortSecurity, access_rules
from flotta_embedded.database.reruns import Opening
from flotta_embedded.database.round_applier import RoundApplier
from flotta_embedded.errors import CannotStart, DatabaseClosed, Unavailable, WrongLoop

GROUP: Final = 1
SPACE: Final = "database"
START_TIMEOUT_MS: Final = 60_000
COMMAND_LIMIT_MS: Final = 1_000
ELECTION_TIMEOUT_MS: Final = 1_000
HEARTBEAT_MS: Final = 200
STOP_TIMEOUT_MS: Final = 5_000
THREADS_MAX: Final = 64  # one runs commands; each command that hangs for ever occupies another one
BLOCK_S_MAX: Final = 0.0002  # how long the event loop may block for a command in a thread
BARRIER_MS: Final = 1_000
WRITE_BUFFER_BYTES: Final = 32 << 20  # a large buffer means fewer files to compact
FORKED: Final = "this process was forked from the one that has the database; open it in one process, after the fork"
_HELP: Final = "; if most of the nodes are permanently lost, see `unsafe_survivor`"
_started: Final = set["AsyncDatabase"]()
"""The databases that top-level code has open. If that code runs again, `start` closes the earlier one."""


@dataclass(frozen=True, slots=True)
class Member:
    """A node in the database's cluster."""

    name: str
    address: str
    votes: bool  # False while a new node is still catching up
    leads: bool


class AsyncDatabase(AsyncDatabaseCalls):
    """A replicated, durable database inside this process.

    - `path`: this node's data directory.
    - `node`: this node's name.
    - `peers`: the names and addresses (host:port) of all nodes, including this one. They are the initial members of a
      new database; after that, they only supply addresses. Without `peers`, this process is the only node and opens no
      port.
    - `registry`: the commands.
    - `listen`: the host:port to bind. Defaults to this node's address if that is `localhost` or an IP address of this
      machine. For another name, or an address behind NAT, it defaults to that port on all interfaces.
    - `token`: a secret shared by all nodes. Required beyond loopback. On loopback, the nodes of one user default to a
      random token in the private file `flotta/embedded-token` under `$XDG_STATE_HOME` or `~/.local/state`.
    - `tls`: a `flotta.TlsFiles` with `cert_file`, `key_file` and `ca_file`, for the port and all connections. Required
      beyond loopback, unless `insecure` is True.
    - `insecure`: send the token and the data in plaintext beyond loopback.
    - `services`: your own gRPC services to serve on the same port, each as (generated registration function, servicer,
      "package.Service"). Callers must send `token` in the metadata `x-kvdb-internal-token`.
    - `open_services`: the names of those of your services that need no token.
    - `command_limit_ms`: while this node is the leader, a command that runs longer than this fails.
    - `start_timeout_ms`: `start` raises `Unavailable` after this time.
    - `election_timeout_ms`: the other nodes elect a new leader after the current one has been silent for between one
      and two times this long.
    - `unsafe_survivor`: continue alone with this node's data after a majority of the nodes is permanently lost.
      Acknowledged writes that only the lost nodes had are gone. Set it for one start only, and never start a node from
      the lost nodes' directories again. Raises `CannotStart` while a majority answers.
    """

    def __init__(
        self,
        path: str | Path,
        *,
        node: str = "node-1",
        peers: Mapping[str, str] | None = None,
        registry: Registry | None = None,
        listen: str = "",
        token: str = "",
        tls: TlsFiles | None = None,
        insecure: bool = False,
        services: Sequence[GrpcService] = (),
        open_services: Collection[str] = (),
        command_limit_ms: int = COMMAND_LIMIT_MS,
        start_timeout_ms: int = START_TIMEOUT_MS,
        election_timeout_ms: int = ELECTION_TIMEOUT_MS,
        unsafe_survivor: bool = False,
    ) -> None:
        use_standard_logging()
        if path == "":
            raise ValueError('path is empty. Check the variable; pass "." for the working directory')
        members = checked_peers(node, peers, listen)
        self._security = PortSecurity.of(token, tls, insecure)
        self._security.check([*members.values(), listen])
        if not isinstance(registry, Registry | None):
            raise TypeError(f"registry is of type {type(registry).__name__}; it must be a Registry")
        self._commands = RegisteredCommands(built_in, registry if registry is not None else Registry())
        self._listen = listen or port_to_bind(members.get(node, ""))
        self._services = tuple(services)
        self._rules = access_rules(self._services, open_services)
        self._start_timeout_ms = start_timeout_ms
        self._is_survivor = unsafe_survivor
        self._command_limit_ms = command_limit_ms
        try:
            self._tls = Tls(tls) if tls is not None else None
        except TlsError as error:
            raise ValueError(f"tls: {error}") from error
        self._founders = Founders(tuple(sorted(members.items())), node)
        self._members = MemberList(self._founders)
        self._options = NodeOptions(
            data_dir=Path(path).expanduser().absolute(),  # the program may change its working directory
            space=SPACE,
            group=GROUP,
            tokens=(self._security.node_token(has_port=bool(self._listen)),),
            tls=self._tls,
            election_timeout_ms=election_timeout_ms,
            heartbeat_ms=min(HEARTBEAT_MS, max(50, election_timeout_ms // 4)),
            stop_timeout_ms=STOP_TIMEOUT_MS,
            is_library=True,
            write_buffer_bytes=WRITE_BUFFER_BYTES,
        )
        self._node: GroupNode | None = None
        self._core: DatabaseCore | None = None
        self._forwarder: Forwarder | None = None
        self._threads = FunctionThreads(THREADS_MAX, BLOCK_S_MAX)
        self._service = DatabaseService(self._members)
        self._tasks: NodeTasks | None = None
        self._membership: Membership | None = None
        self._generation = forks.generation()
        self._opening = Opening(path)
        self._closed = "it was not started: use `async with`, or call `start`"

    async def start(self) -> None:
        """Start this node and wait until it has joined, caught up and has its vote. Raises `Unavailable` on timeout,
        for example while a majority of the nodes is down, and `CannotStart` if the problem is with this node."""
        if self._node is not None:
            raise RuntimeError("this database is already running")
        self._generation = forks.begin_opening()
        for earlier in tuple(_started):
            if self._opening.is_rerun_of(earlier._opening):
                with suppress(WrongLoop):  # the earlier database stays open, and its directory is refused below
                    await earlier.close()
                    earlier._release_directory()
        if self._opening.is_top_level:
            _started.add(self)
        get_logger("database", node=self._founders.node_id).info("starting", release=release())
        kind = NodeKind(
            "node", admission, lambda name: f"unless it is removed and added again: remove_member({name!r})"
        )
        node = self._node = GroupNode(self._founders, kind, self._options, SYSTEM_CLOCK, self._members)
        self._membership = None
        try:
            async with asyncio.timeout(self._start_timeout_ms / 1000):
                await self._start(node)
        except TimeoutError as late:
            try:
                reason = await self._why_late(node)
            finally:
                await self.close()
            raise Unavailable(f"{self._founders.node_id} could not start in time: {reason}") from late
        except StartupError as error:
            await self.close()
            raise CannotStart(str(error)) from error
        except BaseException:
            await self.close()
            raise

    async def _why_late(self, node: GroupNode) -> str:
        if self._membership is None or not await self._membership.others_have_leader():
            return (node.trouble() or "most nodes did not answer") + _HELP
        if node.role.leader_num:
            return "it is still catching up with the leader; raise `start_timeout_ms`"
        address = self._founders.address(self._founders.node_num)
        return (
            f"the other nodes have a leader, which does not reach this one at {address}. If that address is new, "
            "restart the others with it in their `peers`, or remove this member and add it again"
        )

    async def _start(self, node: GroupNode) -> None:
        node.open()
        tasks = self._tasks = NodeTasks(node, self._founders, self._members)
        tasks.check_directory()
        others = (address for name, address in self._founders.members if name != self._founders.node_id)
        await node.check_floor(others, has_holds=False)
        await node.start_tasks()
        if self._listen:
            await node.listen([service_of(self._service), *self._services], self._listen, rules=self._rules)
        applier = RoundApplier()
        rows = [(MEMBERS, encode_members(founder_rows(self._founders), FOUNDERS_MAX))]
        machine = await node.join(applier.registry(), is_founder=lambda number: number <= FOUNDERS_MAX, rows=rows)
        self._members.attach(machine)
        if not self._members.is_on_record:
            await tasks.ask_for_members()
        host = node.open_log()
        forwarder = self._forwarder = Forwarder(node.dial, "node")
        core = self._core = DatabaseCore(
            self._founders.node_id,
            GROUP,
            host,
            machine,
            applier,
            node.role,
            self._commands,
            self._threads.begin,
            SYSTEM_CLOCK,
            forwarder,
            self._command_limit_ms,
            node.level,
        )
        host.on_role(node.role.take)
        self._service.attach(core, node.directory.identity.cluster_id)
        await node.run(host)
        for name, task in core.tasks().items():
            node.tasks.spawn(name, task())
        number = node.directory.identity.node_num
        membership = self._membership = Membership(core, GROUP, number, self._members, node.dial)
        if self._is_survivor:
            await tasks.recover_from_survivor(core, membership, GROUP)
        tasks.begin(core, membership, alone=not self._listen)
        node.formed.set()
        self._closed = ""
        while not isinstance(await node.group.read_barrier(BARRIER_MS), ReadReady):
            if node.ended:
                raise StartupError(node.ended)
            await asyncio.sleep(0.02)
        await membership.until_voter()

    async def close(self) -> None:
        """Transfer leadership to another node, stop this node, and release its directory. Calls in progress may fail.
        Close all snapshots first, because they keep the directory locked. Closing twice is harmless."""
        node = self._node
        if node is None or forks.generation() != self._generation:
            return
        if self._core is not None and not self._core.client.home.loop.is_closed():  # afterwards any loop may close it
            self._core.client.home.check()
        self._node = None
        _started.discard(self)
        self._closed = self._closed or "close() was called"
        await node.leave()
        await node.stop_serving()
        await node.close()
        if self._forwarder is not None:
            await self._forwarder.close()
        self._threads.close()

    def _release_directory(self) -> None:
        """End what still uses the directory after `close`, because the next database needs it."""
        self._closed = "the code that opened it has run again; use the database that was opened then"
        if self._core is not None:
            self._core.snapshots.close()

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def command(
        self, name: str, *arguments: Any, timeout_ms: int = TIMEOUT_MS, request_id: str = ""
    ) -> Coroutine[Any, Any, Any]:
        """See `AsyncDatabaseCalls`. Nothing happens before the result is awaited."""
        try:
            core = self._open()
        except DatabaseClosed:
            return super().command(name, *arguments, timeout_ms=timeout_ms, request_id=request_id)
        return core.client.command(name, arguments, timeout_ms, request_id)

    @property
    def trouble(self) -> str:
        """Why this node cannot serve or needs attention; empty if it is healthy. Use it for health checks."""
        node = self._node
        return (
            self._closed
            or (node.ended or node.trouble() if node is not None else "")
            or (self._tasks.disagreement if self._tasks is not None else "")
        )

    def members(self) -> list[Member]:
        """The members of the database, as known to this node."""
        core = self._open()
        voters = core.machine.members().voters
        return [
            Member(
                name,
                self._members.address(row.number) or "",
                row.replica in voters,
                row.number == core.role.leader_num,
            )
            for name, row in sorted(self._members.rows().items())
        ]

    async def add_member(self, name: str, address: str, *, timeout_ms: int = TIMEOUT_MS) -> None:
        """Add a node. Then start it with an empty directory and with `peers` that include the new node itself; it
        has its vote when that start returns. Does nothing if the member already exists at the same address."""
        if not all(isinstance(text, str) for text in (name, address)):
            raise TypeError(f"a member's name and address must be str, as in ('b', 'host:7432'), not {(name, address)}")
        check_id(name)
        check_address(address)
        if not self._listen:
            raise ValueError("this node has no port, so no other can join: start it with `peers` that name its address")
        self._security.check([address])
        await self._open().client.command("db.add_member", (name, address), timeout_ms)

    async def remove_member(self, name: str, *, timeout_ms: int = TIMEOUT_MS) -> None:
        """Remove a node, whether or not it is running. Returns when the others do not need it any more, so you can
        close it at once. If it runs on, it rejects all calls once it notices.

        Raises `CommandError` with the code `NO_MAJORITY` if no majority of the remaining members is running. After
        `OutcomeUnknown`, keep the node running, and call this again on a node that stays: the code `NOT_A_MEMBER` means
        that the removal is complete.
        """
        self._open()
        assert self._membership is not None
        await self._membership.remove(name, timeout_ms)

    async def transfer_leadership(self, to: str) -> None:
        """Ask another node to take over as leader, without waiting for it to do so. Must be called on the leader.

        Nothing happens if that node does not vote yet, or does not catch up within an election timeout. So check
        `leader`, and ask again if it has not changed.
        """
        core = self._open()
        row = self._members.rows().get(to)
        core.client.home.check()
        if row is None:
            raise ValueError(f"there is no member {to!r}; there are {', '.join(sorted(self._members.rows()))}")
        if not core.role.is_leader:
            raise Unavailable(f"this node is not the leader; the leader is {self.leader or 'unknown'}")
        core.groups.transfer_leader(GROUP, row.replica)

    async def compact(self) -> None:
        """Reclaim the disk space used by deleted and overwritten rows on this node."""
        await to_thread(self._open().machine.compact())

    def _open(self) -> DatabaseCore:
        core = self._core
        node = self._node
        if forks.generation() != self._generation:
            raise DatabaseClosed(FORKED)
        if self._closed or core is None or node is None:
            raise DatabaseClosed(f"the database is closed: {self._closed}")
        if ended := node.ended:
            raise DatabaseClosed(f"the database has stopped: {ended}")
        return core
