"""The events that a campaign of this world must trigger, and the other counts that it reports."""

from __future__ import annotations

from collections.abc import Callable

from tests.harness.sim.profile import draw_profile
from tests.harness.sim.result import RunResult
from tests.simulation.campaign import Simulator, marked_seeds
from tests.simulation.worlds.shards.catch_up import CatchUpWorld, is_catch_up
from tests.simulation.worlds.shards.world import run_seed, run_world

RAFT_EVENTS = {
    "elections": "elections",
    "crashes": "crashes",
    "power_cuts": "power cuts",
    "writes_torn": "torn tails",
    "snapshots_installed": "snapshots installed",
    "membership_changes": "membership changes",
    "partitions": "partitions",
    "flushes_for_replay": "flushes that bound a replay",
    "delays_ended": "delays that ran out",
    "unknown_outcomes": "unknown outcomes",
}
RAFT_COUNTS = (
    "operations_ok", "operations_rejected", "operations_unknown", "states_compared", "keys_checked", "keys_undecided",
    "failpoint_deaths", "disk_deaths", "pauses", "crashes_of_all", "states_reverted", "snapshots_built", "clock_jumps",
    "leaps", "machines_stood_still", "shards_ahead", "one_clock_wrong",
    "packets_lost", "packets_duplicated", "packets_replayed", "clogs", "slow_disks", "full_disks",
)  # fmt: skip


def _run_shards(seed: int, echo: Callable[[str], None] | None) -> RunResult:
    plain = seed in marked_seeds(SIMULATOR.corpus)
    if is_catch_up(seed) and not plain:
        return run_world(lambda: CatchUpWorld(seed, echo))
    return run_seed(draw_profile(seed, plain=plain), echo)


SIMULATOR = Simulator(
    "shards",
    _run_shards,
    {
        **RAFT_EVENTS,
        "puts_without_python": "puts without Python",
        "undecided_writes": "undecided writes through lanes",
        "changes_told": "changes delivered to readers",
        "catch_ups": "catch-ups under writes",
    },
    (
        *RAFT_COUNTS, "unknown_that_happened", "log_entries_compared", "promises_compared", "replicas_removed",
        "joint_changes", "transfers_asked", "older_disks",
        "watches_sent_elsewhere", "watches_compacted", "unsafe_recoveries",
    ),
)  # fmt: skip
