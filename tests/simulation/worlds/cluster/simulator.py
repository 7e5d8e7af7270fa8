"""The events that a campaign of this world must trigger, and the other counts that it reports."""

from __future__ import annotations

from tests.simulation.campaign import Simulator, marked_seeds
from tests.simulation.worlds.cluster.profile import (
    ClusterProfile,
    draw_cluster,
    draw_lasting_fault,
    draw_site,
    has_bank,
    has_cross_shard,
    has_watched_splits,
)
from tests.simulation.worlds.cluster.world import run_cluster
from tests.simulation.worlds.shards.simulator import RAFT_COUNTS, RAFT_EVENTS

_MIRRORS = ("mirror_writes", "mirrors_compared", "splits_mirrored", "promotions_planned", "promotions_unsafe")
_WATCHES = ("changes_watched", "splits_followed", "watches_compared")
_SEED_FILTERS = {
    "mirrored": (draw_site, (*_WATCHES, "copies_refused", "cross_shard_commits", "lasting_faults")),
    "bank": (has_bank, (*_MIRRORS, "cross_shard_commits", "nodes_destroyed")),
    "lasting-fault": (draw_lasting_fault, _MIRRORS),
    "watched-splits": (has_watched_splits, (*_MIRRORS, "copies_refused", "cross_shard_commits")),
    # `children_checked` needs a split while the default table is the only one, and these seeds create two more.
    "cross-shard": (has_cross_shard, (*_MIRRORS, *_WATCHES, "copies_refused", "nodes_destroyed", "children_checked")),
}


def _draw_cluster(seed: int) -> ClusterProfile:
    """The conditions of a seed, as they were when it came into the corpus."""
    plain, alone = (seed in marked_seeds(SIMULATOR.corpus, mark) for mark in ("plain", "alone"))
    return draw_cluster(seed, plain=plain, alone=alone)


SIMULATOR = Simulator(
    "cluster",
    lambda seed, echo: run_cluster(_draw_cluster(seed), echo),
    {
        **RAFT_EVENTS,
        "answered_without_python": "calls without Python",
        "frames_without_python": "puts without Python",
        "gets_with_a_barrier": "gets with a barrier",
        "ids_known_to_be_new": "request ids known to be new",
        "undecided_writes": "undecided writes through lanes",
        "undecided_txns": "transactions through lanes",
        "moves_planned": "moves of the planner",
        "move_ordered": "moves by operators",
        "drain_ordered": "drains",
        "factor_ordered": "factors changed",
        "nodes_added": "nodes added",
        "nodes_destroyed": "machines destroyed",
        "connections_cut": "connections cut",
        "children_checked": "shards made by splits",
        "children_compared": "early copies compared",
        "shards_merged": "shards merged into others",
        "event_removed": "replicas removed",
        "scan_pages": "pages of scans",
        "pages_without_python": "pages without Python",
        "copies_refused": "copies refused",
        "changes_watched": "changes delivered to watches",
        "splits_followed": "splits followed by watches",
        "watches_compared": "watches compared with logs",
        "mirror_writes": "writes through mirrors",
        "mirrors_compared": "mirrors compared",
        "splits_mirrored": "splits that a mirror followed",
        "promotions_planned": "planned promotions",
        "promotions_unsafe": "unsafe promotions",
        "lasting_faults": "lasting faults",
        "cross_shard_commits": "commits across shards",
    },
    (
        *RAFT_COUNTS, "views_looked_at", "decisions", "cancel_ordered", "rebalance_ordered", "lead_ordered",
        "decommission_ordered", "ids_untimely", "nodes_dismissed", "reshard_ordered", "reshard_refused", "clones",
        "clones_without_coordinators", "older_copies", "staging_copies", "blackouts", "sites_cut",
        "drills", "drill_splits", "rejoins_confirmed",
        "mirrors_copied_anew", "copies_interrupted", "mirror_reads", "mirror_answers_lost", "mirrors_behind",
        "sources_restored", "sources_restored_and_written", "sources_restored_without_history", "moved_ids_retried",
        "cross_shard_conflicts", "cross_shard_retries_answered", "cross_shard_snapshots", "cross_shard_reshards",
        "cross_shard_checked", "cross_shard_ranges", "cross_shard_removals", "commits_interrupted",
    ),
    _SEED_FILTERS,
)  # fmt: skip
