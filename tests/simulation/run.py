"""The simulators' command line: `make sim SEEDS=n` runs fresh seeds, `make sim SEED=k` replays one and prints it all;
`make sim-cluster` (here `--cluster`) does the same with whole clusters, `make sim-locks` (`--locks`) with the SDK's
lock client, `make sim-sdk` (`--sdk`) with its transport, `make sim-archive` (`--archive`) with the archiver, and
`make sim-split` (`--split`) with one node's early copy. `make sim-growth` (`--growth`) runs the planner over tables
that fill up, and `make sim-commits` (`--commits`) transactions across shards without Raft. `make sim-network`
(`--network`) runs the SDK against three hosts with network faults.

A replay runs the seed twice, the second time in silence, and fails if the two transcripts differ; `--once` does not.
"""

from __future__ import annotations

import argparse
import gc
import sys
import time
from pathlib import Path

sys.path.append(str(Path(__file__).parents[1] / "harness"))
from campaign import (
    ARCHIVE,
    CLUSTER,
    COMMITS,
    LOCKS,
    NETWORK,
    SDK,
    SEED_FILTERS,
    SHARDS,
    SPLIT,
    Simulator,
    fresh_seeds,
    read_corpus,
    run_campaign,
)
from worlds.growth.world import SIMULATOR as GROWTH

SEED_SPACE = 1 << 40


def replay(simulator: Simulator, seed: int, *, quiet: bool, once: bool = False) -> int:
    """Run one seed and print its transcript; 1 if something is broken or the run is not a function of its seed."""
    result = simulator.run(seed, None if quiet else print)
    print(f"{result.described}\ntranscript {result.digest}, {result.steps} events")
    for name, count in result.counts.items():
        print(f"  {name:<40} {count:>9}")
    again = result if once else simulator.run(seed, None)
    if again.digest != result.digest:
        print(f"NOT DETERMINISTIC: {result.digest} and then {again.digest}")
        return 1
    print(result.violation or "ok")
    return 1 if result.violation else 0


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=50, help="how many fresh seeds, after the corpus")
    parser.add_argument("--seed", type=int, help="replay this one and print its transcript")
    parser.add_argument("--base", type=int, help="the first fresh seed (default: from the time of day)")
    parser.add_argument("--no-corpus", action="store_true", help="fresh seeds only")
    parser.add_argument("--allow-vacuous", action="store_true", help="pass even if a required event never occurs")
    parser.add_argument("--first-failure", action="store_true", help="stop at the first seed that fails")
    parser.add_argument("--quiet", action="store_true", help="with --seed: no transcript, only its hash and counts")
    parser.add_argument("--once", action="store_true", help="with --seed: not a second time, to compare")
    parser.add_argument("--cluster", action="store_true", help="whole clusters instead of bare shards")
    parser.add_argument("--locks", action="store_true", help="the SDK's lock client against a cluster")
    parser.add_argument("--sdk", action="store_true", help="the SDK against faulty networks, proxies and gateways")
    parser.add_argument("--network", action="store_true", help="the SDK against three hosts with network faults")
    parser.add_argument("--archive", action="store_true", help="archivers and restores of a cluster")
    parser.add_argument("--split", action="store_true", help="one node whose shard splits")
    parser.add_argument("--growth", action="store_true", help="the planner over tables that fill up")
    parser.add_argument("--commits", action="store_true", help="transactions across shards, without Raft")
    parser.add_argument("--mirrored", action="store_true", help="only seeds with a second cluster, with --cluster")
    parser.add_argument("--watched-splits", action="store_true", help="only seeds with watches and frequent reshards")
    parser.add_argument("--cross-shard", action="store_true", help="only seeds with transactions across shards")
    parser.add_argument("--lasting-fault", action="store_true", help="only seeds that end with a lasting fault")
    options = parser.parse_args()
    gc.freeze()  # the modules live to the end
    gc.set_threshold(50_000, 20, 20)
    simulators = {"cluster": CLUSTER, "locks": LOCKS, "sdk": SDK, "archive": ARCHIVE, "split": SPLIT, "growth": GROWTH}
    simulators |= {"commits": COMMITS, "network": NETWORK}
    simulator = next((simulator for flag, simulator in simulators.items() if getattr(options, flag)), SHARDS)
    if options.seed is not None:
        return replay(simulator, options.seed, quiet=options.quiet, once=options.once)
    base = options.base if options.base is not None else int(time.time() * 1_000) % SEED_SPACE
    corpus = [] if options.no_corpus else [seed for seed, _ in read_corpus(simulator.corpus)]
    print(f"{len(corpus)} seeds of the corpus, then {options.seeds} from {base} on", flush=True)
    is_wanted, impossible = next((entry for flag, entry in SEED_FILTERS.items() if getattr(options, flag)), (None, ()))
    if simulator is CLUSTER:
        simulator = simulator.without(impossible)
    fresh = fresh_seeds(options.seeds, base, is_wanted=is_wanted)
    seeds = [*corpus, *fresh]
    failures_max = 1 if options.first_failure else 5
    campaign = run_campaign(simulator, seeds, lambda line: print(line, flush=True), failures_max)
    print(campaign.summary())
    if campaign.missing():
        print(f"{len(campaign.missing())} of {len(simulator.demanded)} required events never occurred")
    for failure in campaign.failures():
        print(f"add to tests/simulation/{simulator.corpus.name}: {failure.seed}  # {failure.violation[:80]}")
        print(f"reproduce with: {simulator.reproduce(failure.seed)}")
    return 1 if campaign.failures() or (campaign.missing() and not options.allow_vacuous) else 0


if __name__ == "__main__":
    sys.exit(main())
