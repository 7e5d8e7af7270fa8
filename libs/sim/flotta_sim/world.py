"""The store of a simulated node, which survives its process, and the world that all nodes share."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Protocol

from flotta_sim.clock import Scheduler
from flotta_sim.network import Network
from flotta_sim.observed import InvariantChecker
from flotta_sim.transcript import Transcript

if TYPE_CHECKING:
    from flotta_sim.node import SimNode

WALL_START_MS = 1_700_000_000_000


class Durable(Protocol):
    """The part of a node that survives its process, as far as it was flushed."""

    def crash(self) -> int:
        """Go back to the flushed state. Returns the number of replicas that lost writes."""

    def fill_up_after(self, bytes: int) -> None: ...

    def reset_faults(self) -> None: ...


@dataclass(frozen=True, slots=True)
class RaftProfile:
    """Timers and sizes of the Raft hosts. Segments are small, so that a short run fills and removes some."""

    tick_ms: int = 50
    election_ticks: int = 10
    heartbeat_ticks: int = 2
    segment_bytes: int = 16 << 10
    message_bytes_max: int = 4 << 10
    inflight_messages_max: int = 16
    poll_bytes_max: int = 512 << 10
    snapshot_timeout_ticks: int = 40
    compact_entries: int = 40  # a log with more entries than this is compacted
    spill_bytes_max: int = 2 << 10
    unapplied_bytes_max: int = 2 << 10
    snapshot_work_ms: int = 0  # building a snapshot takes this much longer, and so does installing it
    flush_every_ms: int = 400
    replay_batches_max: int = 0  # a node with more unflushed batches of entries flushes; 0: no limit
    apply_delay_ms: int = 0  # how late followers may learn of a commit, and apply it; 0 on coordinators
    in_step: bool = False  # all leaders of a host send their heartbeats at the same time

    def describe_delays(self) -> str:
        delay_note = f"; commits reported within {self.apply_delay_ms} ms" if self.apply_delay_ms else ""
        return delay_note + ("; leaders in step" if self.in_step else "")


@dataclass(slots=True)
class World:
    """The objects that all nodes of a simulation share."""

    scheduler: Scheduler
    transcript: Transcript
    network: Network
    observer: InvariantChecker
    raft: RaftProfile
    seed: int
    nodes: dict[int, SimNode] = field(default_factory=dict)

    @property
    def wall_ms(self) -> int:
        """The true time of day."""
        return WALL_START_MS + self.scheduler.now_ms
