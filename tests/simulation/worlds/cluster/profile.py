"""The conditions of one run of the cluster simulation, drawn from its seed: sizes, network, faults, times, events."""

from __future__ import annotations

import random
from dataclasses import dataclass, replace

from flotta_sim.clock import stream
from flotta_sim.network import NetworkProfile
from flotta_sim.world import RaftProfile

from tests.harness.sim.profile import (
    ClockProfile,
    FaultProfile,
    draw_clocks,
    draw_delays,
    draw_faults,
    draw_network,
    draw_raft,
)

EVENTS = (
    "move", "cancel", "drain", "undrain", "factor", "rebalance", "lead", "add", "decommission", "destroy",
    "cut_watch", "restart_gateway",
)  # fmt: skip

SITE_RUN_MS = 10_000
MILD_RUN_MS = 10_000
SITES = 0.1  # of all seeds have a second cluster
CROSS_SHARD = 0.12  # of the others have transactions across shards
LASTING = 0.4  # of the seeds with one cluster end with a lasting fault
LASTING_FAULTS = ("lost node", "lost table", "lost table", "no quorum", "lost gateway", "cut link")
COPIES = ("clone", "older", "staging", "blackout")


@dataclass(frozen=True, slots=True)
class ClusterProfile:
    """Everything a seed decides before the first event."""

    seed: int
    nodes: int
    spares: int
    gateways: int
    shards: int
    factor: int
    clients: int
    think_mean_ms: int
    run_ms: int
    event_every_ms: int
    events: tuple[str, ...]
    any_count: bool  # "reshard" asks for any number of shards, time and again; otherwise for a multiple, once
    catch_up_entries: int
    network: NetworkProfile
    faults: FaultProfile
    raft: RaftProfile
    clocks: ClockProfile
    tables: bool = False  # a client makes and drops tables
    bank: bool = False  # a client transfers money
    cross_shard: bool = False  # a client commits transactions across shards
    locks: bool = False  # programs need the same lock
    watches: bool = False  # a client watches the rows
    copies: tuple[str, ...] = ()  # of data directories, that operators start
    copy_every_ms: int = 1_000
    coordinators: int = 3
    slowdown: int = 1  # multiplies the periods of heartbeats and other background work of services
    has_default_times: bool = False  # services use the default settings, not the short times of `settings.py`
    site: int = 0  # coordinators of a second cluster, which mirrors this one; 0: there is none
    lasting_fault: str = ""  # of the liveness phase; empty: there is no such phase
    ticks_schedules: bool = False  # off elsewhere, because its timer would change the runs of recorded seeds
    skips_groups: bool = False  # off elsewhere, so that rollbacks reuse ids, as they do below that release level

    def describe(self) -> str:
        clients = ", tables" * self.tables + ", bank" * self.bank + ", locks" * self.locks + ", watches" * self.watches
        clients += ", transactions across shards" * self.cross_shard
        clients += f", copies {','.join(self.copies)}" if self.copies else ""
        clients += f", mirrored by a cluster with {self.site} coordinators" if self.site else ""
        clients += f", finally {self.lasting_fault}" if self.lasting_fault else ""
        weather, faults = self.network, ",".join(self.faults.enabled() + self.clocks.enabled())
        return (
            f"seed {self.seed}: {self.nodes}+{self.spares} nodes, {self.shards} shards x {self.factor}, "
            f"{self.gateways} gateways, {self.clients} clients, {self.run_ms} ms, events {','.join(self.events)}, "
            f"faults {faults or 'none'}{clients}; loss {weather.loss:.3f} dup {weather.duplicate:.3f} "
            f"replay {weather.replay:.3f} reorder {weather.reorder} partition {weather.partition_mode.value}"
            f"/{'sym' if weather.partition_symmetric else 'asym'} clog {weather.clog:.4f}{self.raft.describe_delays()}"
        )


def draw_copies(rng: random.Random) -> tuple[str, ...]:
    """Most seeds have none: while there is one, little else goes wrong."""
    drawn = tuple(kind for kind in COPIES if rng.random() < 0.6)
    return drawn if rng.random() < 0.35 else ()


def draw_site(seed: int) -> int:
    """The number of coordinators of the second cluster. Few seeds have one, as it costs as much as the first."""
    rng = stream(seed, "cluster/site")
    return rng.choice((1, 1, 3)) if rng.random() < SITES else 0


def draw_lasting_fault(seed: int) -> str:
    rng = stream(seed, "cluster/lasting")
    return rng.choice(LASTING_FAULTS) if rng.random() < LASTING and not draw_site(seed) else ""


def draw_cluster(seed: int, *, run_ms: int = 18_000, plain: bool = False, alone: bool = False) -> ClusterProfile:
    """The conditions of a seed; each part has a stream of its own. `alone`: there is no second cluster."""
    shape, times = stream(seed, "cluster/shape"), stream(seed, "cluster/times")
    faults = draw_faults(stream(seed, "cluster/faults"))
    site = 0 if plain or alone else draw_site(seed)
    reshards = ("reshard",) * stream(seed, "cluster/divisions").choice((0, 1, 3))
    any_count = stream(seed, "cluster/counts").random() < 0.2
    if any_count:
        reshards = ("reshard",) * 8
    # Twice as many processes as in the other simulator, so each fault may come half as often.
    faults = replace(
        faults,
        crash_every_ms=faults.crash_every_ms * 2,
        crash_all_every_ms=faults.crash_all_every_ms * 2,
        clock_jump_max_ms=min(faults.clock_jump_max_ms, 20_000),
        down_mean_ms=times.choice(
            (500, 2_000, 6_000)
        ),  # some nodes are DEAD for long enough to be replaced, and return
        down_max_ms=15_000,
        transfer_every_ms=0,
        members_every_ms=0,
    )
    profile = ClusterProfile(
        seed=seed,
        nodes=shape.choice((4, 4, 5, 6)),
        spares=2,
        gateways=shape.choice((1, 2)),
        shards=shape.choice((1, 2, 3, 4)),
        factor=shape.choice((3, 3, 3, 2, 1)),
        clients=shape.choice((3, 4, 6)),
        think_mean_ms=shape.choice((60, 120, 200)),
        run_ms=run_ms,
        event_every_ms=times.choice((700, 1_500, 3_000)),
        events=(*sorted(event for event in EVENTS if times.random() < 0.7), *reshards),
        any_count=any_count,
        catch_up_entries=times.choice((8, 256)),
        network=draw_network(stream(seed, "cluster/network")),
        faults=faults,
        raft=replace(
            draw_delays(draw_raft(stream(seed, "cluster/raft")), seed, plain=plain),
            tick_ms=times.choice((60, 100)),
            election_ticks=times.choice((5, 8)),
        ),
        clocks=draw_clocks(seed, plain=plain),
        tables=stream(seed, "cluster/tables").random() < 0.3,
        bank=not plain and stream(seed, "cluster/money").random() < 0.3,
        locks=not plain and stream(seed, "cluster/locks").random() < 0.3,
        watches=not plain and stream(seed, "cluster/watches").random() < 0.4,
        copies=() if plain or site else draw_copies(stream(seed, "cluster/copied")),
        site=site,
        lasting_fault=draw_lasting_fault(seed),
    )
    # The second cluster costs as much as the first one. So there is less of all else.
    if site:
        run_ms = min(run_ms, SITE_RUN_MS)
        profile = replace(profile, run_ms=run_ms, nodes=4, clients=3, bank=False, locks=False, watches=False)
    elif not (plain or alone) and stream(seed, "cluster/lists/wanted").random() < CROSS_SHARD:
        profile = _with_cross_shard(profile)
    return profile


def _with_cross_shard(profile: ClusterProfile) -> ClusterProfile:
    """With few other clients, and a second gateway that continues while the first is interrupted."""
    # A destroyed node could take the quorum of a table that never had a leader.
    events = tuple(event for event in profile.events if event != "destroy")
    profile = replace(profile, cross_shard=True, gateways=2, events=events, shards=1, clients=2, copies=())
    profile = replace(profile, tables=False, bank=False, locks=False, watches=False)
    if stream(profile.seed, "cluster/mild").random() < 0.4:
        return profile
    # A commit needs several shards at once. Under all faults, too few succeed to meet each other.
    network = NetworkProfile(delay_mean_us=min(profile.network.delay_mean_us, 4_000), loss=profile.network.loss / 16)
    faults = FaultProfile(crash_every_ms=4_000, pause_every_ms=4_000, pause_mean_ms=800, down_mean_ms=500)
    run_ms = min(profile.run_ms, MILD_RUN_MS)
    return replace(profile, network=network, faults=faults, run_ms=run_ms, event_every_ms=3_000)


def runs_transfers(profile: ClusterProfile) -> bool:
    """A permanently lost node can take the quorum of a table that never had a leader: it would wait for ever."""
    return profile.bank and "destroy" not in profile.events


def has_bank(seed: int) -> bool:
    return runs_transfers(draw_cluster(seed))


def has_cross_shard(seed: int) -> bool:
    return draw_cluster(seed).cross_shard


def has_watched_splits(seed: int) -> bool:
    """Whether the seed has watches and frequent reshards, and few other clients that take time."""
    profile = draw_cluster(seed)
    return profile.watches and profile.events.count("reshard") > 1 and not (profile.bank or profile.copies)
