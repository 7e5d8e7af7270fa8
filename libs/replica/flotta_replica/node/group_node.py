"""A node of one replicated group: its data directory, port, state and log, and the tasks around them.
Coordinators and embedded databases build on it.

A start calls `open` (lock the directory) and `check_floor`, then `listen` (other nodes may have to ask this one) and
`start_tasks` in any order, then `join` (become a member, open the state), `open_log` and `run`. A node that stays alone
need not `listen`. A stop calls `leave`, `stop_serving` and `close`; each works at any point of the node's life.
"""

from __future__ import annotations

import asyncio
import uuid
from collections.abc import Callable, Collection, Coroutine, Iterable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import flotta_native
from flotta_cluster.features import FLOOR
from flotta_consensus import floor_check
from flotta_consensus.api import Failpoints, Members, ReadReady, node_of, replica_id
from flotta_consensus.core.effects import HostEvent
from flotta_consensus.failpoints import from_environment
from flotta_consensus.group_host import GroupHost, HostOptions
from flotta_consensus.groups import HostClosed
from flotta_consensus.identity import DataDirectory, IdentityError
from flotta_consensus.levels import raise_to_floor
from flotta_consensus.link_transport import LINK_KEEPALIVE_MS, LinkTransport
from flotta_consensus.lost_files import watch_files
from flotta_consensus.snapshot_files import SnapshotCorrupt
from flotta_consensus.tasks import wait_for_event
from flotta_runtime.beats import next_beat
from flotta_runtime.clock import Clock
from flotta_runtime.errors import DataLost, StartupError
from flotta_runtime.links import open_links
from flotta_runtime.logging import get_logger
from flotta_runtime.monitoring.metrics import Metrics
from flotta_runtime.own_cluster import OwnCluster
from flotta_runtime.process.descriptors import database_files_max
from flotta_runtime.process.tasks import Supervisor
from flotta_runtime.rpc.grpcio_tls import open_channel
from flotta_runtime.rpc.server import GrpcServer, GrpcService, build_server, dialer, service_of
from flotta_runtime.rpc.turns import Turns
from flotta_runtime.security.method_access import RULES, Access, AccessRules
from flotta_runtime.threads import to_thread
from flotta_runtime.throttle import Throttle
from flotta_runtime.tls.native_tls import linked_tls
from flotta_runtime.tls.process_tls import Tls
from flotta_runtime.tls.tls_watch import follow_files

from flotta_replica.api import Row
from flotta_replica.engine.rocks_engine import RocksEngine
from flotta_replica.engine.rocks_options import RocksTuning, lower_compaction_priority
from flotta_replica.failpoints import FAILPOINTS as EMBEDDED_FAILPOINTS
from flotta_replica.generations import current
from flotta_replica.machine import Machine
from flotta_replica.node import formation
from flotta_replica.node.group import Addresses, Founders, HostGroup, Role
from flotta_replica.registry import Registry

TICK_MS = 50
PROBE_MS = 1_000
STALE_MS = 5_000
HAND_OVER_MS = 1_000
GRACE_MS_MAX = 500
LINK_BYTES_MAX = 64 << 20  # unsent bytes for one peer


@dataclass(frozen=True, slots=True)
class NodeOptions:
    """The settings of a node of a replicated group.

    `space` and `group` name the state and the log in the data directory, and never change.
    """

    data_dir: Path
    space: str
    group: int
    tokens: tuple[str, ...]  # this node sends the first one, and accepts any of them
    tls: Tls | None
    election_timeout_ms: int
    heartbeat_ms: int
    stop_timeout_ms: int
    is_library: bool = False  # embedded in an application: it logs peer events as info, and compacts with less CPU
    write_buffer_bytes: int = RocksTuning().write_buffer_bytes


class GroupNode:
    """A node of one replicated group: its data directory, port, state and log.

    See the module. `addresses` also knows members that joined later. Calls to the Raft group go through `group`. The
    owner of the node keeps `role` up to date, and sets `formed` once the node takes part in the group.
    """

    def __init__(
        self, founders: Founders, kind: formation.NodeKind, options: NodeOptions, clock: Clock, addresses: Addresses
    ) -> None:
        self.founders = founders
        self.role = Role(addresses)
        self.group = HostGroup(options.group)
        self.tasks = Supervisor(kind.one)
        self.turns = Turns()
        self._own = OwnCluster()
        self._own.join("")  # no cluster yet, so that this node may ask any cluster to admit it
        self.dial = dialer(options.tokens[0], options.tls, self._own)
        self.formed = asyncio.Event()
        self.host: GroupHost | None = None
        self.server: GrpcServer | None = None
        self.waits_for = f"waiting for the other {kind.one}s"  # what the start waits for, until `formed` is set
        self._kind = kind
        self._options = options
        self._clock = clock
        self._addresses = addresses
        self._log = get_logger(kind.one, node=founders.node_id)
        peer_log = get_logger("peers", node=founders.node_id)
        self._log_peer_event = peer_log.info if options.is_library else peer_log.warning
        self._throttle = Throttle(clock)
        self._refused = asyncio.Event()
        self._refusal: StartupError | None = None
        self._fresh_ms: int | None = None
        self._role_changed = asyncio.Event()
        self._links = open_links(
            self.turns,
            unsent_bytes_max=LINK_BYTES_MAX,
            keepalive_ms=LINK_KEEPALIVE_MS,
            tls=linked_tls(options.tls),
            report=lambda text: self._log_peer_event("link", reason=text),
        )
        self._engine: RocksEngine | None = None
        self.directory: DataDirectory
        self.machine: Machine
        self.transport: LinkTransport
        self._failpoints: Failpoints

    def open(self) -> None:
        """Lock the data directory. StartupError if that fails."""
        try:
            self._failpoints = from_environment(extra=EMBEDDED_FAILPOINTS)
            self.directory = DataDirectory.open(
                self._options.data_dir, self.founders.node_id, failpoints=self._failpoints
            )
        except (IdentityError, ValueError) as error:
            raise StartupError(str(error)) from error
        self.transport = LinkTransport(
            self.directory,
            self._addresses.address,
            self._links,
            token=self._options.tokens[0],
            tokens_also=self._options.tokens[1:],
            channels=partial(open_channel, self._options.tls),
            failpoints=self._failpoints,
            report=lambda text: self._log_peer_event("peer", reason=text),
        )

    async def check_floor(self, addresses: Iterable[str], *, has_holds: bool) -> None:
        """Raise the data directory to the floor. StartupError if a recorded peer, or a process at one of these
        addresses, prevents that."""
        directory = self.directory
        known = (*addresses, *floor_check.recorded_addresses(directory.peers))
        await floor_check.check_peers(directory.stored, known, self.dial, has_holds=has_holds)
        try:
            raise_to_floor(directory)
        except IdentityError as error:
            raise StartupError(str(error)) from error

    async def listen(
        self,
        services: Sequence[GrpcService],
        listen: str,
        *,
        waiting: Collection[str] = (),
        rules: AccessRules = RULES,
        metrics: Metrics | None = None,
    ) -> GrpcServer:
        """Serve these services, and the requests of peers, on one port. `waiting`: see `GrpcServer.start`. StartupError
        if the port is taken."""
        self.server = build_server(
            [*services, service_of(self.transport.service)],
            listen=listen,
            token=Access(
                *self._options.tokens, rules=rules, belongs=lambda: (self.founders.node_id, self._own.cluster_id)
            ),
            metrics=metrics,
            tls=self._options.tls,
            links=self._links.hub,
            turns=self.turns,
        )
        await self.server.start(waiting=waiting)
        return self.server

    async def start_tasks(self) -> None:
        await self.tasks.start()
        self.tasks.spawn("links", self._links.run())
        if self._options.tls is not None:
            self.tasks.spawn("tls files", follow_files(self._options.tls))

    async def join(self, registry: Registry, *, is_founder: Callable[[int], bool], rows: Iterable[Row] = ()) -> Machine:
        """Become a member, which may mean waiting for the others, and open the state. The new state of a founder begins
        with `rows`, that of any other node is empty. This call and `open_log` raise StartupError if the data directory
        or another node prevents the start."""

        def report_wait(text: str) -> None:
            self.waits_for = text

        await self.transport.starts.listen_at(self.founders.address(self.founders.node_num) or "")
        await formation.join(
            self.directory, self.founders, self._kind, self.dial, lambda: uuid.uuid4().hex, report_wait
        )
        self._own.join(self.directory.identity.cluster_id)
        await self.transport.starts.check(self.directory.peers.numbers())
        await self.transport.starts.announce(self.directory.peers.numbers())
        try:
            # At most half of the descriptors: a library does not raise the limit, which is 256 on macOS.
            files_max = min(RocksTuning().open_files_max, 2 * database_files_max())
            tuning = RocksTuning(write_buffer_bytes=self._options.write_buffer_bytes, open_files_max=files_max)
            self._engine = RocksEngine(self.directory.path / "state", tuning=tuning, failpoints=self._failpoints)
            if self._options.is_library:
                lower_compaction_priority()
            voters = self.founders.replicas if is_founder(self.directory.identity.node_num) else ()
            self.machine = self._open_machine(self._engine, registry, voters, rows)
        except (IdentityError, OSError) as error:
            raise StartupError(str(error)) from error
        return self.machine

    def _open_machine(
        self, engine: RocksEngine, registry: Registry, voters: Sequence[int], rows: Iterable[Row]
    ) -> Machine:
        space = self._options.space
        failpoints = self._failpoints
        directory = self.directory
        if current(engine, space) is not None:
            return Machine.open(engine, space, registry, failpoints=failpoints)
        if directory.formed:
            raise IdentityError(
                f"data directory {directory.path} took part in cluster {directory.identity.cluster_id} "
                "but its state is gone"
            )
        if not voters:
            return Machine.create_empty(engine, space, registry, failpoints=failpoints)
        members = Members(voters=tuple(sorted(voters)))
        return Machine.create(engine, space, registry, members=members, rows=rows, failpoints=failpoints)

    def open_log(self) -> GroupHost:
        """Open the Raft host, which does not run yet."""
        options = self._options
        directory = self.directory
        try:
            self.host = GroupHost.open(
                directory.path,
                directory.identity.node_num,
                {options.group: self.machine},
                self.transport,
                options=HostOptions(
                    tick_ms=TICK_MS,
                    election_ticks=max(2, options.election_timeout_ms // TICK_MS),
                    heartbeat_ticks=max(1, options.heartbeat_ms // TICK_MS),
                ),
                failpoints=self._failpoints,
                turns=self.turns,
            )
            directory.require_log(len(self.host.groups()))
        except ValueError as error:
            reason = f"data directory {directory.path} has the log of another state, or none: {error}"
            raise DataLost(reason) from error
        except (SnapshotCorrupt, flotta_native.LogCorruption) as error:
            raise DataLost(f"data directory {directory.path} is corrupt: {error}") from error
        except (IdentityError, OSError) as error:
            raise StartupError(str(error)) from error
        return self.host

    async def run(self, host: GroupHost) -> None:
        """Take part in the group. Returns once the group is on disk. The host then reports who leads."""
        group = self._options.group
        number = self.directory.identity.node_num
        self.group.attach(host)
        host.on_role(lambda _: self._wake_leave())
        host.on_event(self._on_event)
        self.tasks.spawn("raft", host.run())
        assert self._engine is not None
        checks = (self.directory.find_lost_file, host.find_lost_file, self._engine.find_lost_file)
        self.tasks.spawn("files", watch_files(*checks, remedy=self._kind.lost_files_remedy))
        if group not in host.groups():
            voters = self.machine.members().voters
            await host.create_group(group, replica_id(number, 1), voters, self.machine)
        self.directory.mark_formed()
        if [node_of(voter) for voter in self.machine.members().voters] == [number]:
            host.campaign(group)  # the only voter need not wait for an election timeout
        self.tasks.spawn("start", self.transport.starts.keep(self.directory.peers.numbers))
        self.tasks.spawn("probe", self._probe())

    def refuse(self, why: StartupError) -> None:
        """Make `until_formed` and `wait` raise this error. The node runs on until its owner closes it."""
        self._refusal = why
        self._refused.set()

    @property
    def ended(self) -> str:
        """Why the node cannot continue; empty while it runs."""
        failure = self._refusal or self.tasks.failure
        return "" if failure is None else str(failure)

    async def until_formed(self) -> None:
        """Return once `formed` is set, or the node was stopped. StartupError if this node must not be a member."""
        await _first(self.formed.wait(), self.wait())

    async def wait(self) -> None:
        """Return once the node was stopped. Raises the error that ended it."""
        await _first(self._refused.wait(), self.tasks.wait())
        if self._refusal is not None:
            raise self._refusal

    def trouble(self) -> str:
        """Why the node cannot serve. Empty if a leader is known, and the state was confirmed as current a short time
        ago."""
        if not self.formed.is_set():
            return f"not part of a cluster yet: {self.waits_for}"
        if not self.role.leader_num:
            return "no leader is known"
        if self._fresh_ms is None or self._clock.monotonic_ms() - self._fresh_ms > STALE_MS:
            return "the local state is not known to be current"
        return ""

    def level(self) -> int:
        """The highest level of commands that all members know. A member exits at a command that it does not know."""
        if self.host is None:
            return FLOOR
        return self.transport.levels.least(self.machine.members().nodes())

    async def leave(self) -> None:
        """Try to hand leadership to the most advanced follower, for `HAND_OVER_MS` at most. If it works, the group need
        not wait for an election timeout."""
        host = self.host
        if host is None or not self.role.is_leader or self.tasks.failure is not None:
            return
        try:
            status = await host.status(self._options.group)
        except HostClosed:
            return
        if status is None:
            return
        others = [replica for replica, seen in status.recent_active.items() if seen and replica != status.replica]
        if not others:
            return
        matched = status.matched
        term = self.role.term
        host.transfer_leader(self._options.group, max(others, key=lambda number: matched.get(number, 0)))
        give_up_ms = self._clock.monotonic_ms() + HAND_OVER_MS
        while self.role.leads(term) and self._clock.monotonic_ms() < give_up_ms:
            await wait_for_event(self._role_changed, HAND_OVER_MS / 10_000)

    async def stop_serving(self) -> None:
        """Take no new calls. Those in progress, which may still need the other members, can finish within
        `GRACE_MS_MAX`. Streams of peers never end by themselves, so they are ended after that."""
        if self.server is None:
            return
        grace_ms = min(GRACE_MS_MAX, self._options.stop_timeout_ms // 2)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self.server.stop(grace_ms))
            if self.host is not None:
                await self.host.settled(grace_ms)
            self.transport.end_streams()

    async def close(self) -> None:
        """Close the group, end all tasks, and unlock the directory."""
        if self.host is not None:
            await self.host.close()
        await self.tasks.stop()
        self._links.shut_down()
        try:
            if self._engine is not None:
                await to_thread(self._close_engine, self._engine)
        finally:
            if hasattr(self, "directory"):
                self.directory.close()

    def _close_engine(self, engine: RocksEngine) -> None:
        """Rows that cannot be flushed come from the log at the next start."""
        try:
            for space in engine.spaces():
                engine.flush(space)
        except OSError as error:
            self._log.warning("the state is not flushed: the next start will take longer", reason=str(error))
        engine.close()

    def _wake_leave(self) -> None:
        changed, self._role_changed = self._role_changed, asyncio.Event()
        changed.set()

    async def _probe(self) -> None:
        """Regularly ask for a read barrier: only the group can confirm that this node's state is current. Also connect
        to all members: they must know this node's level when one of them becomes the leader, even if this node is away
        by then."""
        while True:
            members = self.machine.members().nodes()
            self.transport.meet(members)
            self.transport.forget_others(members)
            asked_ms = self._clock.monotonic_ms()
            if isinstance(await self.group.read_barrier(PROBE_MS), ReadReady):
                self._fresh_ms = asked_ms
            await next_beat(PROBE_MS / 1000)

    def _on_event(self, event: HostEvent) -> None:
        left_out = self._throttle.admit(event.name)
        if left_out is not None:
            self._log.info("raft", event_name=event.name, number=event.number, text=event.text, left_out=left_out)


async def _first(*waits: Coroutine[Any, Any, object]) -> None:
    """Wait for the first of these to end, and raise its error."""
    tasks = [asyncio.ensure_future(each) for each in waits]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
    for task in done:
        task.result()
