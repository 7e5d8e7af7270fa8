"""The events that a campaign of this world must trigger, and the other counts that it reports."""

from __future__ import annotations

from tests.simulation.campaign import Simulator
from tests.simulation.worlds.machines.world import run_machines

SIMULATOR = Simulator(
    "machines",
    run_machines,
    {
        "grown": "rosters grown",
        "swapped": "members swapped",
        "cancelled": "stuck changes cancelled",
        "standby_tables": "tables created beside a standby",
        "simultaneous_joins": "simultaneous joins",
        "simultaneous_retirements": "simultaneous retirements",
        "retired_running": "running machines retired",
        "retired_lost": "lost machines retired",
        "replaced": "replacements",
        "recovered": "recoveries",
        "crashes": "crashes",
        "partitions": "partitions",
    },
    ("resumed", "removed_exits", "snapshots_installed"),
)
