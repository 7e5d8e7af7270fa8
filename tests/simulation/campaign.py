"""Many seeds in a row, and the demand that everything which can happen did.

A campaign that found nothing because nothing happened is a failure too: the counts of all seeds are added up, and
each of what its simulator demands must be there. The simulators run shards, clusters, the SDK, or archivers.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cache
from itertools import count as numbers
from itertools import islice
from pathlib import Path

from sim.profile import draw_profile
from worlds.archive.world import run_archive
from worlds.cluster.profile import (
    ClusterProfile,
    draw_cluster,
    draw_lasting_fault,
    draw_site,
    has_cross_shard,
    has_watched_splits,
)
from worlds.cluster.world import run_cluster
from worlds.commits.world import run_commits
from worlds.locks.world import run_locks
from worlds.network.world import FAULTS, run_network
from worlds.sdk.world import run_sdk
from worlds.shards.catch_up import CatchUpWorld, is_catch_up
from worlds.shards.world import RunResult, run_seed, run_world
from worlds.split.world import run_split

HERE = Path(__file__).parent


@dataclass(frozen=True, slots=True)
class Simulator:
    """What a campaign runs. `demanded` and `also_told` are counts of its transcripts."""

    target: str  # of make
    corpus: Path
    run: Callable[[int, Callable[[str], None] | None], RunResult]
    demanded: Mapping[str, str]
    also_told: Sequence[str]

    def reproduce(self, seed: int) -> str:
        return f"make {self.target} SEED={seed}"

    def without(self, counts: Sequence[str]) -> Simulator:
        """The same simulator, for seeds that cannot trigger these events."""
        return replace(self, demanded={name: label for name, label in self.demanded.items() if name not in counts})


_COMMON = {
    "elections": "elections",
    "crashes": "crashes",
    "power_cuts": "power cuts",
    "writes_torn": "torn tails",
    "snapshots_installed": "snapshots installed",
    "membership_changes": "membership changes",
    "partitions": "partitions",
    "delays_ended": "delays that ran out",
    "unknown_outcomes": "unknown outcomes",
}
_COMMONLY_TOLD = (
    "operations_ok", "operations_rejected", "operations_unknown", "states_compared", "keys_checked", "keys_undecided",
    "failpoint_deaths", "disk_deaths", "pauses", "crashes_of_all", "states_reverted", "snapshots_built", "clock_jumps",
    "leaps", "machines_stood_still", "shards_ahead", "one_clock_wrong",
    "packets_lost", "packets_duplicated", "packets_replayed", "clogs", "slow_disks", "full_disks",
)  # fmt: skip


def _run_shards(seed: int, echo: Callable[[str], None] | None) -> RunResult:
    plain = seed in marked_seeds(SHARDS.corpus)
    if is_catch_up(seed) and not plain:
        return run_world(lambda: CatchUpWorld(seed, echo), echo)
    return run_seed(draw_profile(seed, plain=plain), echo)


SHARDS = Simulator(
    "sim",
    HERE / "corpus.txt",
    _run_shards,
    {
        **_COMMON,
        "puts_without_python": "puts without Python",
        "undecided_writes": "undecided writes through lanes",
        "changes_told": "changes told to readers",
        "catch_ups": "catch-ups under writes",
    },
    (
        *_COMMONLY_TOLD, "unknown_that_happened", "log_entries_compared", "promises_compared", "replicas_removed",
        "joint_changes", "transfers_asked", "older_disks",
        "watches_sent_elsewhere", "watches_compacted", "unsafe_recoveries",
    ),
)  # fmt: skip
CLUSTER = Simulator(
    "sim-cluster",
    HERE / "cluster_corpus.txt",
    lambda seed, echo: run_cluster(_draw_cluster(seed), echo),
    {
        **_COMMON,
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
        "changes_watched": "changes told to watches",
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
        *_COMMONLY_TOLD, "views_looked_at", "decisions", "cancel_ordered", "rebalance_ordered", "lead_ordered",
        "decommission_ordered", "ids_untimely", "nodes_dismissed", "reshard_ordered", "reshard_refused", "clones",
        "clones_without_coordinators", "older_copies", "staging_copies", "blackouts", "sites_cut",
        "drills", "drill_splits", "rejoins_confirmed",
        "mirrors_copied_anew", "copies_interrupted", "mirror_reads", "mirror_answers_lost", "mirrors_behind",
        "sources_restored", "sources_restored_and_written", "sources_restored_without_history", "moved_ids_retried",
        "cross_shard_conflicts", "cross_shard_retries_answered", "cross_shard_snapshots", "cross_shard_reshards",
        "cross_shard_checked", "cross_shard_ranges", "cross_shard_removals", "commits_interrupted",
    ),
)  # fmt: skip
_MIRRORS = ("mirror_writes", "mirrors_compared", "splits_mirrored", "promotions_planned", "promotions_unsafe")
_WATCHES = ("changes_watched", "splits_followed", "watches_compared")
# Filters for cluster seeds, each with the events that its seeds rule out.
SEED_FILTERS: Mapping[str, tuple[Callable[[int], object], Sequence[str]]] = {
    "mirrored": (draw_site, (*_WATCHES, "copies_refused", "cross_shard_commits", "lasting_faults")),
    "lasting_fault": (draw_lasting_fault, _MIRRORS),
    "watched_splits": (has_watched_splits, (*_MIRRORS, "copies_refused", "cross_shard_commits")),
    # `children_checked` needs a split while the default table is the only one, and these seeds create two more.
    "cross_shard": (has_cross_shard, (*_MIRRORS, *_WATCHES, "copies_refused", "nodes_destroyed", "children_checked")),
}
SPLIT = Simulator(
    "sim-split",
    HERE / "split_corpus.txt",
    run_split,
    {
        "children_checked": "children compared",
        "children_empty": "children too late",
        "batches_followed": "batches followed",
        "ready_reports": "ready replicas",
        "power_cuts": "power cuts",
        "snapshots_installed": "snapshots installed",
        "full_disks": "full disks",
    },
    (),
)
COMMITS = Simulator(
    "sim-commits",
    HERE / "commit_corpus.txt",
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
    },
    ("cross_shard_checked",),
)
LOCKS = Simulator(
    "sim-locks",
    HERE / "lock_corpus.txt",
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
    },
    (),
)
NETWORK = Simulator(
    "sim-network",
    HERE / "network_corpus.txt",
    run_network,
    {name: name.replace("_", " ") for name in (*FAULTS, "calls", "cut_off_reports", "commits_without_python")},
    ("calls_over_2_s", "calls_over_3.5_s"),
)
SDK = Simulator(
    "sim-sdk",
    HERE / "sdk_corpus.txt",
    run_sdk,
    {
        "pipelined_calls": "pipelined calls",
        "single_calls": "single calls",
        "calls_cancelled": "cancelled calls",
        "calls_lost": "failed calls",
        "unknown_that_happened": "unanswered puts done",
        "changes_watched": "changes watched",
        "stale_copies_seen": "stale live copies",
        "locks_acquired": "locks acquired",
        "connections_forgotten": "NAT losses",
        "idle_connections_forgotten": "NAT timeouts",
        "connections_reset": "resets within data",
        "short_sends": "full sockets",
        "windows_full": "full windows",
        "streams_above_goaway": "streams above GOAWAY",
        "streams_refused": "refused streams",
        "streams_cut": "streams cut by proxies",
        "pings_for_the_dead": "hangs behind proxies",
        "gateways_cut_off": "gateways cut off",
        "gateways_stopped": "graceful stops",
        "gateways_crashed": "crashes",
    },
    ("pipelines", "pipelines_unknown", "goaways", "gateways_frozen", "idle_periods"),
)
ARCHIVE = Simulator(
    "sim-archive",
    HERE / "archive_corpus.txt",
    run_archive,
    {
        "restores_compared": "restores compared",
        "restores_refused": "restores refused",
        "offers_restored": "offered times restored",
        "archivers_killed": "archivers killed",
        "clock_jumps": "clock jumps",
        "files_lost": "files lost",
        "files_corrupted": "files corrupted",
        "archives_emptied": "archives emptied",
        "store_outages": "outages of the store",
        "stores_filled": "full stores",
        "files_deleted": "files joined, expired",
        "tables_resharded": "splits and merges",
        "tables_dropped": "tables dropped",
        "permissions_changed": "permissions changed",
        "servers_crashed": "crashes",
    },
    ("restores_closed", "restores_fell_back", "drops_restored"),
)


@dataclass(frozen=True, slots=True)
class Kept:
    """A seed of a corpus. It is run without what was not drawn yet when it was found: `plain` means neither delays nor
    anything later, `alone` no second cluster."""

    seed: int
    mark: str
    note: str


def _read(path: Path) -> list[Kept]:
    results: list[Kept] = []
    for number, line in enumerate(path.read_text().splitlines(), 1):
        text, _, note = line.partition("#")
        if not text.strip():
            continue
        seed, *marks = text.split()
        if not seed.isdigit() or marks not in ([], ["plain"], ["alone"]) or not note.strip():
            raise ValueError(f"{path.name} line {number}: a seed, 'plain' or 'alone' if it is, then '# what it found'")
        results.append(Kept(int(seed), "".join(marks), note.strip()))
    return results


def read_corpus(path: Path) -> list[tuple[int, str]]:
    """Every seed that ever failed, with the note of what it was."""
    return [(kept.seed, kept.note) for kept in _read(path)]


@cache
def marked_seeds(path: Path, mark: str = "plain") -> frozenset[int]:
    return frozenset(kept.seed for kept in _read(path) if kept.mark == mark)


def _draw_cluster(seed: int) -> ClusterProfile:
    """The conditions of a seed, as they were when it came into the corpus."""
    plain, alone = (seed in marked_seeds(CLUSTER.corpus, mark) for mark in ("plain", "alone"))
    return draw_cluster(seed, plain=plain, alone=alone)


@dataclass(slots=True)
class Campaign:
    """What a number of seeds came to."""

    simulator: Simulator
    counts: Counter[str] = field(default_factory=Counter)
    results: list[RunResult] = field(default_factory=list)
    seconds: float = 0.0

    def add(self, result: RunResult) -> None:
        self.counts.update(result.counts)
        self.results.append(result)

    def failures(self) -> list[RunResult]:
        return [result for result in self.results if result.violation]

    def missing(self) -> list[str]:
        """What should have happened somewhere and did nowhere."""
        return [told for name, told in self.simulator.demanded.items() if not self.counts[name]]

    def summary(self) -> str:
        """The counts, and what is wrong; a clean campaign ends in `clean`."""
        seeds = len(self.results)
        rate = f"{self.seconds / seeds:.2f} s a seed" if seeds else "no seeds"
        lines = [f"{seeds} seeds, {rate}, {sum(result.steps for result in self.results)} events"]
        lines += [f"  {told:<22} {self.counts[name]:>9}" for name, told in self.simulator.demanded.items()]
        lines += [f"  {name.replace('_', ' '):<22} {self.counts[name]:>9}" for name in self.simulator.also_told]
        died = sorted(name.removeprefix("died_at ") for name in self.counts if name.startswith("died_at "))
        lines.append(f"  died at {len(died)} different failpoints: {', '.join(died) or 'none'}")
        lines += [f"VACUOUS: no {told} in the whole campaign" for told in self.missing()]
        lines += [
            f"FAILED seed {failure.seed}: {failure.violation}\n  reproduce: {self.simulator.reproduce(failure.seed)}"
            for failure in self.failures()
        ]
        if not self.failures() and not self.missing():
            lines.append("clean")
        return "\n".join(lines)


def run_campaign(
    simulator: Simulator, seeds: Iterable[int], told: Callable[[str], None] = lambda line: None, failures_max: int = 5
) -> Campaign:
    """Run seeds one after the other; give up after some failures."""
    campaign = Campaign(simulator)
    for seed in seeds:
        began = time.monotonic()
        result = simulator.run(seed, None)
        took = time.monotonic() - began
        campaign.seconds += took
        campaign.add(result)
        told(f"seed {seed}: {result.violation or 'ok'} ({took:.1f} s, {result.digest[:12]})")
        if result.violation:
            told("\n".join(["  " + line for line in result.tail[-12:]]))
            told(f"  reproduce: {simulator.reproduce(seed)}")
            if len(campaign.failures()) >= failures_max:
                break
    return campaign


def fresh_seeds(count: int, base: int, is_wanted: Callable[[int], object] | None = None) -> Sequence[int]:
    """Seeds that no earlier campaign used, if the base is fresh. `is_wanted` leaves some out."""
    if is_wanted is None:
        return range(base, base + count)
    return list(islice(filter(is_wanted, numbers(base)), count))
