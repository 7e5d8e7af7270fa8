"""The events that a campaign of this world must trigger, and the other counts that it reports."""

from __future__ import annotations

from campaign import Simulator

from worlds.commits.world import run_commits

SIMULATOR = Simulator(
    "commits",
    run_commits,
    {
        "cross_shard_commits": "commits across shards",
        "commits_without_python": "answered by the router",
        "commits_left_to_python": "given back by the router",
        "cross_shard_conflicts": "conflicts",
        "cross_shard_retries_answered": "answers after doubt",
        "cross_shard_ranges": "ranges compared",
        "scans_across_shards": "of them over all shards of a table",
        "strict_snapshots": "strict snapshots",
        "reservations": "reservations by clients",
        "turns_handed_over": "turns handed over",
        "cross_shard_removals": "deletes and expiries",
        "expiries_probed": "expiries under open transactions",
        "cross_shard_snapshots": "snapshots",
        "plain_commits": "plain writes",
        "lasting_faults": "lasting faults",
        "homes_asked": "homes asked",
        "gateways_killed": "gateways killed",
        "lost_messages": "lost messages",
        "late_messages": "late messages",
        "repeated_messages": "repeated messages",
        "shards_split": "splits",
        "shards_merged": "merges",
        "shards_moved": "moves",
        "expiries_kept": "expiry times kept",
        "rooms_booked": "rooms booked",
        "queried_by_count": "counts committed",
        "queried_by_get": "index gets committed",
        "queried_by_scan": "index scans committed",
        "queried_with_limit": "of them with a limit",
        "queried_in_reverse": "of them in reverse",
        "queried_with_offset": "of them with an offset",
        "queried_with_any_of": "any-of queries",
        "queried_after_writes": "queries after writes",
        "queried_elsewhere": "queries of other tables",
        "queried_without_writes": "read-only queries",
        "query_conflicts": "conflicts of queries",
        "writes_beside_queries": "writes beside queries",
        "batched_proposals": "batched proposals",
        "indexes_rebuilt": "indexes rebuilt",
        "query_races": "races for a range",
        "queries_outlasting_puts": "queries among puts",
        "queries_under_lasting_faults": "queries under faults",
    },
    ("cross_shard_checked", "query_operations_checked", "queries_without_index"),
)
