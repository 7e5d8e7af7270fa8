"""The events that a campaign of this world must trigger, and the other counts that it reports."""

from __future__ import annotations

from tests.simulation.campaign import Simulator
from tests.simulation.worlds.rollbacks.world import run_rollbacks

SIMULATOR = Simulator(
    "rollbacks",
    run_rollbacks,
    {
        "outages_survived": "outages after which the mirror continued",
        "merges_after_restarts": "merges after a restart, unseen by the mirror",
        "reshards_interrupted": "restarts during a split or a merge",
        "lost_puts": "rollbacks that lost puts",
        "lost_deletions": "rollbacks that lost only deletions",
    },
    ("disks_from_reshards", "reshards_before_rollbacks", "snapshots_installed", "crashes"),
)
