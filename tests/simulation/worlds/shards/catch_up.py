"""A busy shard gets a new replica, and building and installing its snapshot take far longer than the log reaches back.

A seed draws one `Case`, and no other faults. All checks of `ShardWorld` apply, and these in addition:

- Logs stay short on all nodes, and spills within their limit, whatever the new replica does. Only a replica that
  applies its backlog may have a longer log, until it has caught up.
- The replica becomes a voter while the writes continue, but not before it has installed its snapshot.
- One snapshot from each leader is enough.
- A leader reports the replica as starved only if its disk is too small, and only until the replica has caught up.
"""

from __future__ import annotations

import enum
from collections.abc import Callable
from dataclasses import replace

from flotta_consensus.api import node_of
from flotta_consensus.core.spill import SPILLED_SILENCE_MS_MAX
from flotta_native import GroupStatus
from flotta_sim.checkers import LivenessViolation, SafetyViolation
from flotta_sim.clock import US_PER_MS, stream
from flotta_sim.world import RaftProfile

from tests.harness.sim.profile import Profile, draw_delays
from tests.simulation.worlds.shards.world import ShardWorld

GROUP = 1
SEEDS_PER_CATCH_UP = 8
WAIT_MS = 60_000
LOG_ENTRIES_MAX = 60  # `compact_entries`, and what arrives during a flush
SMALL_DISK_BYTES = 1 << 10


class Case(enum.Enum):
    UNDISTURBED = enum.auto()
    LEADER_CHANGES = enum.auto()
    REPLICA_PAUSES = enum.auto()
    REPLICA_DIES = enum.auto()
    SMALL_DISK = enum.auto()


SNAPSHOTS_MAX = {
    Case.UNDISTURBED: 1,
    Case.REPLICA_PAUSES: 1,
    Case.LEADER_CHANGES: 2,
    Case.REPLICA_DIES: 2,
}


def is_catch_up(seed: int) -> bool:
    return seed % SEEDS_PER_CATCH_UP == SEEDS_PER_CATCH_UP - 1


def _log_entries(status: GroupStatus) -> int:
    return status.last_index - status.first_index + 1


class CatchUpWorld(ShardWorld):
    def __init__(self, seed: int, echo: Callable[[str], None] | None = None) -> None:
        self.case = list(Case)[seed // SEEDS_PER_CATCH_UP % len(Case)]
        rng = stream(seed, "catch up")
        raft = RaftProfile(
            segment_bytes=4 << 10,
            message_bytes_max=rng.choice((256, 1 << 10)),
            compact_entries=8,
            unapplied_bytes_max=512,
            snapshot_work_ms=3_000,
        )
        spill_bytes_max = SMALL_DISK_BYTES if self.case is Case.SMALL_DISK else 1 << 30
        raft = replace(draw_delays(raft, seed, plain=False), spill_bytes_max=spill_bytes_max)
        # A shard has at most five first voters, so the sixth node is free.
        super().__init__(Profile(seed, nodes=6, groups=1, run_ms=0, raft=raft), echo)
        self._catching_up: set[int] = set()  # node numbers

    def run(self) -> None:
        self.settle()
        self._wait_for(lambda: any(status.first_index > 2 for status in self._statuses()), "a compaction")
        newcomer = next(number for number, node in self.processes.items() if GROUP not in node.intents)
        self._catching_up.add(newcomer)
        node = self.processes[newcomer]
        replica = self.admin.add_voter(GROUP, newcomer)
        self.world.scheduler.every(150 * US_PER_MS, lambda: self.admin.step(GROUP))
        snapshots: set[int] = set()  # the indexes of those that the replica installs
        node.on_effects = lambda effects: snapshots.update(install.index for install in effects.installs)
        if self.case is not Case.SMALL_DISK:  # there, no snapshot is still useful when it is built
            self._wait_for(lambda: node.driver.installing(GROUP), "the start of the install")
        if self.case is Case.LEADER_CHANGES and (leader := self.admin.leader_of(GROUP)) is not None:
            leader.crash(power=True, why="during a catch-up")
            self._catching_up.add(leader.number)
        elif self.case is Case.REPLICA_PAUSES:
            node.pause()
            self._wait(5_000)
            node.resume()
        elif self.case is Case.REPLICA_DIES:
            node.on_crash = None  # the nemesis would restart it
            node.crash(power=True, why="during its catch-up")
            self._wait(SPILLED_SILENCE_MS_MAX + 3_000)
            if any(status.spill_bytes for status in self._statuses()):
                raise SafetyViolation("a leader keeps a spill for a dead replica")
            node.start()
        elif self.case is Case.SMALL_DISK:
            # A first voter that starts after the first compaction is starved too.
            self._wait_for(lambda: self._starved() == self._behind(replica), "the report of the starved replicas")
            self._stop_clients()
        self._wait_for(lambda: replica in self.configurations.members(GROUP).voters, "the promotion")
        if node.driver.installing(GROUP):
            raise SafetyViolation("a replica became a voter while it installed its snapshot")
        written = max(status.last_index for status in self._statuses())
        self._wait_for(lambda: node.driver.machine(GROUP).applied_index() >= written, "the catch-up")
        if len(snapshots) > SNAPSHOTS_MAX.get(self.case, len(snapshots)):
            raise LivenessViolation(f"the new replica needed the snapshots {sorted(snapshots)}")
        self._wait_for(
            lambda: not self._starved() and not any(status.spill_bytes for status in self._statuses()),
            "the end of the spill",
        )
        self._wait_for(lambda: max(map(_log_entries, self._statuses())) <= LOG_ENTRIES_MAX, "the backlog's compaction")
        self.world.transcript.count("catch_ups")
        self._stop_clients()
        self.settle(idle=True)
        self.check()

    def _stop_clients(self) -> None:
        for client in self.clients:
            client.stop()

    def _statuses(self) -> list[GroupStatus]:
        return [status for node in self.processes.values() if node.alive for status in node.host.status()]

    def _starved(self) -> list[int]:
        drivers = [node.driver for node in self.processes.values() if node.alive]
        return [replica for driver in drivers for replica in driver.starved_followers().get(GROUP, ())]

    def _behind(self, newcomer: int) -> list[int]:
        """The new replica, and those that lack an entry which another replica has compacted."""
        statuses = self._statuses()
        compacted = max(status.first_index for status in statuses) - 1
        return sorted({newcomer, *(status.replica for status in statuses if status.last_index < compacted)})

    def _wait(self, duration_ms: int) -> None:
        scheduler = self.world.scheduler
        for _ in range(duration_ms // 50):
            scheduler.run_until(scheduler.now_us + 50 * US_PER_MS)
            self._check_bounds()

    def _wait_for(self, condition: Callable[[], bool], what: str) -> None:
        until_ms = self.world.scheduler.now_ms + WAIT_MS
        while not condition():
            if self.world.scheduler.now_ms > until_ms:
                self.report_statuses()
                raise LivenessViolation(f"{self.case.name}: {what} did not happen within {WAIT_MS} ms")
            self._wait(50)

    def _check_bounds(self) -> None:
        raft = self.profile.raft
        for status in self._statuses():
            entries = _log_entries(status)
            node = self.processes[node_of(status.replica)]
            # A replica that applies its backlog is ahead of its flushes.
            is_bounded = node.number not in self._catching_up or node.driver.installing(GROUP)
            if is_bounded and entries > LOG_ENTRIES_MAX:
                raise SafetyViolation(f"{node.name} has {entries} entries in memory")
            # The limit is compared with an estimate, before entries are added.
            if status.spill_bytes > 2 * raft.spill_bytes_max:
                raise SafetyViolation(f"{node.name} has a spill of {status.spill_bytes} bytes")
        if self.case is not Case.SMALL_DISK and self._starved():
            raise SafetyViolation("a replica is reported as starved, although the disk is large")
