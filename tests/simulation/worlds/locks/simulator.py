"""The events that a campaign of this world must trigger, and the other counts that it reports."""

from __future__ import annotations

from tests.simulation.campaign import Simulator
from tests.simulation.worlds.locks.world import run_locks

SIMULATOR = Simulator(
    "locks",
    run_locks,
    {
        "locks_acquired": "locks acquired",
        "rw_locks_acquired": "read-write locks",
        "losses_reported": "calls of on_lost",
        "holders_overtaken": "holders overtaken",
        "late_writes": "writes after a loss",
        "locks_abandoned": "forgotten clients",
        "clients_paused": "paused clients",
        "calls_disturbed": "lost or late calls",
        "servers_crashed": "crashes",
        "moves_planned": "planned moves",
        "moves_cancelled": "cancelled moves",
        "locks_in_crowds": "locks acquired among rivals",
        "waiters_cancelled": "cancelled waiters",
    },
)
