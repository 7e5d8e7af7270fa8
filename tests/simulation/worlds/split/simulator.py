"""The events that a campaign of this world must trigger, and the other counts that it reports."""

from __future__ import annotations

from tests.simulation.campaign import Simulator
from tests.simulation.worlds.split.progress import has_progress_run
from tests.simulation.worlds.split.world import run_split

SIMULATOR = Simulator(
    "split",
    run_split,
    {
        "children_checked": "children compared",
        "children_empty": "children too late",
        "batches_followed": "batches followed",
        "ready_reports": "ready replicas",
        "power_cuts": "power cuts",
        "snapshots_installed": "snapshots installed",
        "full_disks": "full disks",
        "splits_under_load": "splits under load",
    },
    ("copies_lost",),
    {"under-load": (has_progress_run, ())},
)
