"""One simulated node: a disk and files that survive, and a process that does not.

The process is the production `Driver` over a Raft host that is driven by hand; this module takes the place of asyncio.
A turn runs some time after something has arrived, as on an event loop. A pause delays everything, a crash loses the
memory, and a power cut also some of what the disk had not synced.

Invariants: nothing from an earlier incarnation of the process ever runs again. An exception that is expected, such as
an injected fault, ends the process; any other exception of the tested code ends the simulation.
"""

from __future__ import annotations

import itertools
import math
import random
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable
from functools import partial

import flotta_native
from flotta_consensus.core.driver import Driver, DriverLimits
from flotta_consensus.core.effects import Effects
from flotta_consensus.core.log_compaction import LogPolicy
from flotta_consensus.core.replay_bound import ReplayPolicy

from flotta_sim.checkers import SafetyViolation
from flotta_sim.clock import US_PER_MS, stream
from flotta_sim.failpoints import ProcessKilled, SimFailpoints
from flotta_sim.files import SimFiles
from flotta_sim.observed import InvariantChecker
from flotta_sim.shipping import SnapshotShipping
from flotta_sim.world import Durable, World

INBOX_MAX = 512
TURNS_IN_A_ROW_MAX = 4
TICKS_CAUGHT_UP_MAX = 2
"""Missed ticks that are made up for after a pause, in half of all cases twice. All of them at once would start needless
elections."""


class SimNode(ABC):
    """A node with a number on the network. A subclass decides what it holds and how its process starts."""

    def __init__(
        self,
        world: World,
        number: int,
        store: Durable,
        failpoints: SimFailpoints,
        *,
        name: str = "",
        observer: InvariantChecker | None = None,
    ) -> None:
        self.world = world
        self.number = number
        self.name = name or f"node {number}"
        self.observer = observer or world.observer
        self.rng = stream(world.seed, f"node/{number}")
        self.store = store
        self.disk = flotta_native.SimDisk(self.rng.getrandbits(63))
        self.files = SimFiles(random.Random(self.rng.getrandbits(63)))
        self.failpoints = failpoints
        self.wall_offset_ms = self.right_offset_ms = self.rng.randint(-200, 200)  # faults change only the first
        self.stood_ms = 0  # for how long the machine was suspended
        self.incarnation = 0
        self.paused = False
        self.turn_delay_us = 0  # a slow disk: every turn takes this much longer
        self.disk_faulty = False
        self.on_effects: Callable[[Effects], None] | None = None
        self.on_crash: Callable[[SimNode], None] | None = None
        self.shipping = SnapshotShipping(self)
        self._host: flotta_native.RaftHost | None = None
        self._driver: Driver | None = None
        self._inbox: deque[Callable[[], None]] = deque()
        self._turn_scheduled = False
        self._delays = False  # whether the host delays what it sends and applies
        self._due_us: int | None = None  # when the next delay of the host ends
        self._at_rest = False  # the host has nothing left to do
        drift = 1 + (self.rng.random() - 0.5) * 0.04
        period_us = int(world.raft.tick_ms * US_PER_MS * drift)
        self._ticks_missed = 0
        world.nodes[number] = self
        world.scheduler.every(period_us, self._tick, first_us=self.rng.randrange(1, period_us))

    # -- what it is now -----------------------------------------------------------------------------------------

    @property
    def alive(self) -> bool:
        return self._host is not None

    @property
    def driver(self) -> Driver:
        if self._driver is None:
            raise RuntimeError(f"{self.name} is dead")
        return self._driver

    @property
    def host(self) -> flotta_native.RaftHost:
        if self._host is None:
            raise RuntimeError(f"{self.name} is dead")
        return self._host

    def leads(self) -> bool:
        """Whether any replica here believes that it leads."""
        driver = self._driver
        return driver is not None and any((role := driver.role(group)) and role.is_leader for group in driver.groups())

    def arm_native(self, name: str, hits: int) -> bool:
        """Arm a failpoint of the native host. False if there is no host."""
        if self._host is not None:
            self._host.arm_failpoint(name, hits)
        return self._host is not None

    @property
    def now_ms(self) -> int:
        return self.world.scheduler.now_ms

    def wall_ms(self) -> int:
        """This node's wall clock, which may jump."""
        return self.world.wall_ms + self.wall_offset_ms

    def elapsed_ms(self) -> int:
        """This node's steady clock."""
        return self.now_ms - self.stood_ms

    def reported_ms(self) -> int:
        """The time that its Raft frames carry."""
        return self.wall_ms()

    def note(self, what: str) -> None:
        self.world.transcript.note(self.name, what)

    # -- life ---------------------------------------------------------------------------------------------------

    def start(self) -> None:
        """Start the process. It may end at an armed failpoint."""
        if self.alive:
            return
        self.incarnation += 1
        self.world.transcript.count("starts")
        if self._guard(self._open):
            self.note(f"started, incarnation {self.incarnation}, {self.holdings()}")
            self.wake()

    def holdings(self) -> str:
        """The node's groups at its start, for the transcript."""
        return f"groups {self.driver.groups()}"

    @abstractmethod
    def _open(self) -> None:
        """Starts the process's own parts. May end at an armed failpoint."""

    @abstractmethod
    def replica_of(self, group: int) -> int:
        """This node's replica of a group."""

    @abstractmethod
    def peer(self, node_num: int) -> SimNode | None:
        """The node that gets Raft frames for a number; None if the number is unknown."""

    def open_host(self, node_num: int, applied: dict[int, int], *, apply_delay_ms: int = 0) -> Driver:
        """Open the Raft log. `applied` has the applied index of each group's state machine."""
        raft = self.world.raft
        self._delays = apply_delay_ms > 0
        try:
            self._host = flotta_native.RaftHost(
                node_num,
                "raft",
                applied=applied,
                mode="manual",
                disk=self.disk,
                seed=self.rng.getrandbits(63),
                tick_ms=raft.tick_ms,
                election_ticks=raft.election_ticks,
                heartbeat_ticks=raft.heartbeat_ticks,
                segment_bytes=raft.segment_bytes,
                message_bytes_max=raft.message_bytes_max,
                inflight_messages_max=raft.inflight_messages_max,
                unapplied_bytes_max=raft.unapplied_bytes_max,
                poll_bytes_max=raft.poll_bytes_max,
                snapshot_timeout_ticks=raft.snapshot_timeout_ticks,
                apply_delay_ms=apply_delay_ms,
                in_step=raft.in_step,
                in_runs=True,
            )
        except flotta_native.LogCorruption as corruption:
            raise SafetyViolation(f"{self.name} refuses its own log after a crash: {corruption}") from corruption
        policy = LogPolicy(
            bytes_max=1 << 20, entries_max=raft.compact_entries, reserve_entries=raft.compact_entries // 4,
            spill_bytes_max=raft.spill_bytes_max,
        )  # fmt: skip
        replay = ReplayPolicy(replay_s_max=raft.replay_batches_max or math.inf, flush_s_min=2)
        self._driver = Driver(
            self._host,
            send=self._send,
            limits=DriverLimits(
                waiters_max=500,
                reads_max=500,
                apply_entries_max=self.rng.choice((1, 7, 4096)),
                log=policy,
                replay=replay,
            ),
            failpoints=self.failpoints,
            apply_clock=itertools.count().__next__,  # applying takes no virtual time, so each batch counts as a second
        )
        for status in self._host.status():
            self.observer.promises.kept(status.group, status.replica, status.term, status.vote)
        return self._driver

    def crash(self, *, power: bool, why: str) -> None:
        """End the process, also one that is still starting. A power cut may also lose writes that were not synced."""
        if self._host is not None and self._at_rest:
            for status in self._host.status():
                self.observer.promises.given(status.group, status.replica, status.term, status.vote)
        self._at_rest = False
        self._host = None
        self._driver = None
        self._inbox.clear()
        self.dropped()
        self.failpoints.disarm()
        self.shipping.crashed()
        self._turn_scheduled = self.paused = False
        self._due_us = None
        self._ticks_missed = 0
        self.turn_delay_us = 0
        lost = self.store.crash()
        counts = self.world.transcript
        counts.count("crashes")
        counts.count("states_reverted", lost)
        detail = ""
        if power:
            counts.count("power_cuts")
            self.files.crash()
            fates = self.disk.crash()
            for fate in ("lost", "torn", "kept"):
                counts.count(f"writes_{fate}", fates.get(fate, 0))
            detail = f", unsynced {sorted(fates.items())}"
        self.note(f"{'power cut' if power else 'killed'}: {why}{detail}")
        if self.on_crash is not None:
            self.on_crash(self)

    @abstractmethod
    def dropped(self) -> None:
        """The memory is lost: a subclass drops its own objects."""

    def pause(self) -> None:
        if self.alive and not self.paused:
            self.paused = True
            self.world.transcript.count("pauses")
            self.note("paused")

    def resume(self) -> None:
        if not self.paused:
            return
        self.paused = False
        self.note(f"resumed, {len(self._inbox)} waiting, {self._ticks_missed} ticks missed")
        ticks = min(self._ticks_missed, TICKS_CAUGHT_UP_MAX)
        self._ticks_missed = 0
        waiting, self._inbox = self._inbox, deque()
        # Timers fire after the loop has read the waiting messages, and in half of all cases before that, too.
        if self.rng.random() < 0.5:
            self._run_ticks(ticks)
        for arrived in waiting:
            self.run(arrived)
        self._run_ticks(ticks)

    def fill_disk(self, log_bytes: int, state_bytes: int) -> None:
        """The disk takes this many more bytes of the Raft log and of the state, and then fails until `repair_disk`."""
        self.disk_faulty = True
        self.files.full = self.rng.random() < 0.5
        self.disk.fill_up_after(log_bytes)
        self.store.fill_up_after(state_bytes)

    def fail_sync(self, after: int) -> None:
        """After this number of syncs of the Raft log, all fail until `repair_disk` or a power cut."""
        self.disk_faulty = True
        self.disk.fail_sync_after(after)

    def repair_disk(self) -> None:
        self.disk_faulty = False
        self.files.full = False
        self.disk.reset_faults()
        self.store.reset_faults()

    # -- events -------------------------------------------------------------------------------------------------

    def run(self, action: Callable[[], None]) -> None:
        """Run an action inside the process, after a pause if there is one. Does nothing if the process is dead, or
        paused with a full inbox."""
        if self.paused:  # only a living process is paused
            if len(self._inbox) < INBOX_MAX:
                self._inbox.append(action)
        elif self.alive:
            self._at_rest = False
            self._guard(action)
            self.wake()

    def wake(self) -> None:
        if self._turn_scheduled or not self.alive:
            return
        self._turn_scheduled = True
        while (jitter_us := self.rng.getrandbits(8)) >= 200:  # what `randrange(200)` draws, at a third of its cost
            pass
        scheduler = self.world.scheduler
        scheduler.at(scheduler.now_us + 20 + jitter_us + self.turn_delay_us, partial(self._turn, self.incarnation))

    def _turn(self, incarnation: int) -> None:
        if self.incarnation != incarnation or not self.alive:
            return
        self._turn_scheduled = False
        if self.paused:
            self._inbox.append(lambda: None)  # after the pause this wakes the process
        else:
            self._guard(self._turns)

    def _turns(self) -> None:
        self._at_rest = False
        for _ in range(TURNS_IN_A_ROW_MAX):
            if not self.turn_once():
                self._at_rest = True
                return
        self.wake()

    def turn_once(self) -> bool:
        """Do everything that is due. False if there was nothing."""
        driver = self.driver
        host = self.host
        now_ms = self.now_ms
        driver.submit(now_ms)
        rounds = self._drive(host)
        effects = driver.turn(now_ms)
        has_effects = bool(effects)
        if has_effects:
            self._carry_out(effects)
        if self._delays:
            self._watch_due()
        return has_effects or bool(rounds) or driver.behind

    def _drive(self, host: flotta_native.RaftHost) -> int:
        """Run the host. Packets that it had sent before it died still arrive."""
        try:
            return host.drive(self.world.scheduler.now_us)
        except (flotta_native.FailpointReached, flotta_native.HostFailed):
            for node, frame in host.salvage().messages:
                self.world.transcript.count("packets_of_the_dead")
                self._send(node, frame)
            raise

    def _watch_due(self) -> None:
        """Schedule a turn for the end of the host's next delay."""
        due_us = self.host.due_us()
        if due_us is None or due_us == self._due_us:
            return
        self._due_us = due_us
        incarnation = self.incarnation

        def due() -> None:
            if self.incarnation == incarnation:
                self.world.transcript.count("delays_ended")
                self.run(lambda: None)

        self.world.scheduler.at(due_us, due)

    def _carry_out(self, effects: Effects) -> None:
        transcript = self.world.transcript
        for role in effects.roles:
            if role.is_leader:
                replica = self.replica_of(role.group)
                if self.observer.elections.saw_leader(role.group, role.term, replica):
                    transcript.count("elections")
                    self.note(f"leads group {role.group} in term {role.term}")
        for event in effects.events:
            transcript.count(f"event_{event.name}")
        if self.on_effects is not None:
            self.on_effects(effects)
        for flush in effects.flushes:
            if flush.is_for_replay:
                transcript.count("flushes_for_replay")
            self.later(1, 30, partial(self.shipping.flush, flush))
        self.shipping.carry_out(effects)
        if effects.checks:
            self.driver.checked(effects.checks, self.host.status(effects.checks))

    def later(self, low_ms: int, high_ms: int, action: Callable[[], None]) -> None:
        """Work of a thread: takes a while, longer on a slow disk, and ends with the process."""
        incarnation = self.incarnation
        delay_us = self.rng.randrange(low_ms * US_PER_MS, high_ms * US_PER_MS) + self.turn_delay_us

        def due() -> None:
            if self.incarnation == incarnation:
                self.run(action)

        self.world.scheduler.after(delay_us, due)

    def _tick(self) -> None:
        if self.paused:
            self._ticks_missed += 1
        elif self._host is not None:
            self._run_ticks(1)

    def _run_ticks(self, ticks: int) -> None:
        if ticks and self._host is not None:
            self.run(lambda: self.host.tick(ticks))

    def _send(self, node: int, frame: bytes) -> None:
        target = self.peer(node)
        sent = target is not None and self.world.network.send(
            self.number, target.number, lambda: target.run(lambda: target.receive(self, node, frame))
        )
        if not sent and self.rng.random() < 0.2:
            self.later(1, 5, lambda: self.driver.unreachable(node))

    def takes(self, node_num: int) -> bool:
        """Whether this node has this Raft number, and is ready for its peers."""
        return True

    def receive(self, source: SimNode, node_num: int, frame: bytes) -> None:
        """Raft messages of a peer, addressed to a node number."""
        if self.takes(node_num):
            self.driver.receive(frame)

    def _guard(self, action: Callable[[], None]) -> bool:
        """Run tested code. An injected fault may end the process; any other exception ends the simulation. True if the
        process lives."""
        try:
            self._inside(action)
            return True
        except (ProcessKilled, flotta_native.FailpointReached) as death:
            self.world.transcript.count("failpoint_deaths")
            point = str(death).removeprefix("failpoint ").removesuffix(" was reached")
            self.world.transcript.count(f"died_at {point}")
            self._die(f"failpoint {point}")
        except (flotta_native.HostFailed, OSError) as failure:
            if not self.disk_faulty:
                raise SafetyViolation(f"{self.name} failed without a fault: {failure!r}") from failure
            self.world.transcript.count("disk_deaths")
            self._die(f"disk: {type(failure).__name__}")
        return False

    def _inside(self, action: Callable[[], None]) -> None:
        """Run an action as code of this process."""
        action()

    def _die(self, why: str) -> None:
        self.crash(power=self.rng.random() < 0.7, why=why)
