"""The conditions of one run, drawn from its seed.

Swarm testing: each seed switches a random subset of the faults off and draws the strength of the rest, because a fault
that always fires hides what only happens without it. The defaults inject no faults.
"""

from __future__ import annotations

import random
from dataclasses import dataclass, field, replace

from flotta_sim.clock import stream
from flotta_sim.network import NetworkProfile, PartitionMode
from flotta_sim.world import RaftProfile


@dataclass(frozen=True, slots=True)
class FaultProfile:
    """Mean times between faults of the whole cluster, in virtual milliseconds; 0: never."""

    crash_every_ms: int = 0
    crash_all_every_ms: int = 0
    failpoint_every_ms: int = 0
    pause_every_ms: int = 0
    pause_mean_ms: int = 2_000
    slow_every_ms: int = 0
    slow_mean_ms: int = 3_000
    slow_turn_ms: int = 40
    disk_full_every_ms: int = 0
    sync_failure_every_ms: int = 0
    clock_jump_every_ms: int = 0
    clock_jump_max_ms: int = 60_000
    transfer_every_ms: int = 0
    members_every_ms: int = 0
    down_mean_ms: int = 1_500
    down_max_ms: int = 10_000

    def enabled(self) -> list[str]:
        """The faults that this profile has, for a transcript's first line."""
        names = [name for name in self.__slots__ if name.endswith("_every_ms") and getattr(self, name)]
        return [name.removesuffix("_every_ms") for name in names]


@dataclass(frozen=True, slots=True)
class ClockProfile:
    """What is wrong with the clocks of machines, beside jumps; mean times as above. All are set right in the end."""

    skew_ms: int = 0  # of one node, from the beginning
    leap_every_ms: int = 0  # some wall clocks, or all, leap together, and back a while later
    leap_mean_ms: int = 2_000
    stand_every_ms: int = 0  # a machine freezes with all its clocks; the wall clock is set right a while later
    believed_after_ms: int = 2_000  # how long a leap lasts before a node counts it

    def enabled(self) -> list[str]:
        """The clock faults of this profile, for a transcript's first line."""
        strengths = {"skew": self.skew_ms, "leap": self.leap_every_ms, "stand": self.stand_every_ms}
        return [name for name, value in strengths.items() if value]


@dataclass(frozen=True, slots=True)
class Profile:
    """Everything a seed decides before the first event."""

    seed: int
    nodes: int = 3
    groups: int = 2
    run_ms: int = 20_000
    network: NetworkProfile = field(default_factory=NetworkProfile)
    faults: FaultProfile = field(default_factory=FaultProfile)
    raft: RaftProfile = field(default_factory=RaftProfile)
    clocks: ClockProfile = field(default_factory=ClockProfile)
    older_disk_every_ms: int = 0  # a node is started from an older copy of its disk

    def describe(self) -> str:
        older = ["older_disk"] if self.older_disk_every_ms else []
        weather, faults = self.network, ",".join(self.faults.enabled() + self.clocks.enabled() + older)
        return (
            f"seed {self.seed}: {self.nodes} nodes, {self.groups} groups, {self.run_ms} ms, "
            f"faults {faults or 'none'}; loss {weather.loss:.3f} dup {weather.duplicate:.3f} "
            f"replay {weather.replay:.3f} reorder {weather.reorder} partition {weather.partition_mode.value}"
            f"/{'sym' if weather.partition_symmetric else 'asym'} clog {weather.clog:.4f}{self.raft.describe_delays()}"
        )


def _maybe(rng: random.Random, chance: float, low: int, high: int) -> int:
    """A figure in [low, high], or 0 with the probability 1 - chance. Draws the same number of values either way."""
    value = rng.randint(low, high)
    return value if rng.random() < chance else 0


def _maybe_rate(rng: random.Random, chance: float, high: float) -> float:
    value = rng.random() * high
    return value if rng.random() < chance else 0.0


def draw_network(rng: random.Random) -> NetworkProfile:
    """Weather between a quiet LAN and a very bad day."""
    mean_us = rng.choice((500, 1_000, 4_000, 15_000))
    return NetworkProfile(
        delay_min_us=mean_us // 4,
        delay_mean_us=mean_us,
        loss=_maybe_rate(rng, 0.6, 0.08),
        duplicate=_maybe_rate(rng, 0.5, 0.05),
        replay=_maybe_rate(rng, 0.5, 0.02),
        replay_delay_us=rng.randint(100_000, 5_000_000),
        reorder=rng.random() < 0.5,
        partition_mode=rng.choice(list(PartitionMode)),
        partition_symmetric=rng.random() < 0.6,
        partition=rng.choice((0.002, 0.005, 0.01)),
        heal=rng.choice((0.005, 0.01, 0.03)),
        partition_stability_us=rng.randint(100, 2_500) * 1_000,
        heal_stability_us=rng.randint(100, 2_000) * 1_000,
        clog=_maybe_rate(rng, 0.4, 0.01),
        clog_mean_us=rng.randint(50, 1_000) * 1_000,
        path_capacity=rng.choice((16, 64, 256)),
    )


def draw_faults(rng: random.Random) -> FaultProfile:
    """A random part of all faults, at random rates."""
    return FaultProfile(
        crash_every_ms=_maybe(rng, 0.8, 1_000, 6_000),
        crash_all_every_ms=_maybe(rng, 0.3, 4_000, 12_000),
        failpoint_every_ms=_maybe(rng, 0.7, 700, 4_000),
        pause_every_ms=_maybe(rng, 0.5, 1_500, 6_000),
        pause_mean_ms=rng.randint(300, 3_000),
        slow_every_ms=_maybe(rng, 0.3, 2_000, 6_000),
        slow_turn_ms=rng.randint(10, 120),
        disk_full_every_ms=_maybe(rng, 0.25, 3_000, 10_000),
        sync_failure_every_ms=_maybe(rng, 0.25, 3_000, 10_000),
        clock_jump_every_ms=_maybe(rng, 0.5, 1_000, 5_000),
        clock_jump_max_ms=rng.choice((500, 10_000, 600_000)),
        transfer_every_ms=_maybe(rng, 0.5, 700, 4_000),
        members_every_ms=_maybe(rng, 0.6, 700, 3_000),
        down_mean_ms=rng.randint(200, 3_000),
    )


def draw_raft(rng: random.Random) -> RaftProfile:
    return RaftProfile(
        tick_ms=rng.choice((20, 50, 100)),
        election_ticks=rng.choice((5, 10)),
        heartbeat_ticks=rng.choice((1, 2)),
        segment_bytes=rng.choice((4 << 10, 16 << 10, 64 << 10)),
        message_bytes_max=rng.choice((256, 1 << 10, 16 << 10)),
        inflight_messages_max=rng.choice((2, 16, 64)),
        snapshot_timeout_ticks=rng.choice((10, 40)),
        compact_entries=rng.choice((8, 40, 200)),
        flush_every_ms=rng.choice((50, 400, 1_500)),
        poll_bytes_max=rng.choice((1, 1 << 10, 512 << 10)),
    )


def draw_delays(raft: RaftProfile, seed: int, *, plain: bool) -> RaftProfile:
    """How late commits are announced and applied, whether leaders beat together, and whether nodes flush to bound
    their replay. A `plain` seed has none of these."""
    rng = stream(seed, "profile/delays")
    delay_ms, in_step = _maybe(rng, 0.7, 5, 50), rng.random() < 0.7
    batches_max = _maybe(rng, 0.5, 3, 40)
    drawn = replace(raft, apply_delay_ms=delay_ms, in_step=in_step, replay_batches_max=batches_max)
    return raft if plain else drawn


def draw_clocks(seed: int, *, plain: bool) -> ClockProfile:
    """A seed that is `plain` has clocks that only jump."""
    rng = stream(seed, "profile/clocks")
    drawn = ClockProfile(
        skew_ms=rng.choice((0, 0, 600, 5_000, 3_600_000, -86_400_000)),
        leap_every_ms=_maybe(rng, 0.4, 2_000, 8_000),
        leap_mean_ms=rng.choice((500, 3_000)),
        stand_every_ms=_maybe(rng, 0.3, 3_000, 8_000),
    )
    return ClockProfile() if plain else drawn


def draw_profile(seed: int, *, run_ms: int = 20_000, plain: bool = False) -> Profile:
    """The conditions of a seed; each part has its own stream, so one part can grow without changing the others."""
    shape = stream(seed, "profile/shape")
    return Profile(
        seed=seed,
        nodes=shape.choice((3, 3, 3, 4, 5)),
        groups=shape.choice((1, 2, 3)),
        run_ms=run_ms,
        network=draw_network(stream(seed, "profile/network")),
        faults=draw_faults(stream(seed, "profile/faults")),
        raft=draw_delays(draw_raft(stream(seed, "profile/raft")), seed, plain=plain),
        clocks=draw_clocks(seed, plain=plain),
        older_disk_every_ms=0 if plain else _maybe(stream(seed, "profile/older_disk"), 0.25, 3_000, 8_000),
    )
