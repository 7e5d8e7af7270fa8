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
        "ids_reused": "tables that got the id of a lost one",
        "rows_kept": "rows that a new copy replaced, and kept",
        "tables_kept": "dropped tables that were kept",
        "tables_stopped_whole": "tables of several shards that stopped for one lost write",
        "lost_indexes": "rollbacks that lost an index",
        "mirrors_resumed": "mirrors that resumed with the source's right disks",
        "mirrors_rolled_back": "rollbacks of the mirror's own disks",
    },
    (
        "stopped_mirrors_promoted",
        "disks_from_reshards",
        "disks_from_splits",
        "disks_from_creations",
        "disks_from_restarts",
        "reshards_before_rollbacks",
        "snapshots_installed",
        "crashes",
    ),
)
