"""The events that a campaign of this world must trigger, and the other counts that it reports."""

from __future__ import annotations

from tests.simulation.campaign import Simulator
from tests.simulation.worlds.shrink.world import run_shrink

SIMULATOR = Simulator(
    "shrink",
    run_shrink,
    {
        "shrunk": "rosters reduced",
        "swapped": "members swapped",
        "simultaneous_shrinks": "simultaneous requests",
        "refused_for_space": "refusals for space",
        "retired_running": "running machines retired",
        "retired_lost": "lost machines retired",
        "crashes": "crashes",
        "partitions": "partitions",
    },
    ("resumed", "cancelled", "removed_exits"),
)
