"""The events that a campaign of this world must trigger, and the other counts that it reports."""

from __future__ import annotations

from tests.simulation.campaign import Simulator
from tests.simulation.worlds.indexes.world import is_directed, run_indexes

_DEMANDED = (
    "builds", "unique_builds", "builds_failed", "builds_over_open_parts", "drops", "indexes_recomputed",
    "states_compared", "puts", "deletes", "touches", "transactions", "calls", "clears", "loads", "duplicates_rejected",
    "invalid_rows_rejected", "pages", "snapshot_pages", "counts", "rows_read", "invalid_rows_listed",
    "scans_across_resharding", "children_compared", "merges", "move_ordered", "crashes", "partitions",
    "snapshots_installed", "queries_without_python", "queries_over_open_parts", "strict_builds",
    "first_extraction_builds", "builds_failed_on_invalid_rows", "rows_repeated_by_lists",
    "rows_at_offsets", "rows_of_several_values", "counts_compared", "sums", "groups", "sums_while_resharding",
)  # fmt: skip

SIMULATOR = Simulator(
    "indexes",
    run_indexes,
    {name: name.replace("_", " ") for name in _DEMANDED},
    ("queries_failed",),
    {"directed": (is_directed, ())},
)
