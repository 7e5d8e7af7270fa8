"""The events that a campaign of this world must trigger, and the other counts that it reports."""

from __future__ import annotations

from tests.simulation.campaign import Simulator
from tests.simulation.worlds.roster.world import run_roster

SIMULATOR = Simulator(
    "roster",
    run_roster,
    {
        "grown": "rosters grown",
        "shrunk": "rosters shrunk",
        "swapped": "members swapped",
        "cancelled": "changes cancelled",
        "resumed": "changes resumed",
        "simultaneous": "simultaneous requests",
        "replaced": "replacements",
        "recovered": "recoveries",
        "recovered_joint": "recoveries in a switch",
        "crashes": "crashes",
        "partitions": "partitions",
    },
    ("writes_checked", "removed_exits", "services_reconfigured", "snapshots_installed"),
)
