"""`make sim`: runs a campaign of seeds in one world, replays one seed, or checks that planted bugs are found.

See docs/contributing/simulation.md.
"""

from __future__ import annotations

import argparse
import gc
import multiprocessing
import os
import sys
import time
from collections.abc import Iterator
from concurrent.futures import Executor, ProcessPoolExecutor
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from tests.simulation import planted
from tests.simulation.campaign import WORLDS, Simulator, fresh_seeds, load_simulator, read_corpus, run_campaign

DEFAULT_SEEDS = 50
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


def non_negative(text: str) -> int:
    if not text.isdecimal():
        raise argparse.ArgumentTypeError(f"must be an integer of at least 0, not {text!r}")
    return int(text)


def argument_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=__doc__, usage="%(prog)s [--world WORLD] [options]")
    parser.add_argument("--world", default="shards", help=f"one of {', '.join(WORLDS)} (default: shards)")
    parser.add_argument("--seeds", type=non_negative, help=f"number of fresh seeds (default: {DEFAULT_SEEDS})")
    parser.add_argument("--base", type=non_negative, help="the first fresh seed (default: from the clock)")
    parser.add_argument("--filter", help="only fresh seeds of one kind, such as `mirrored` in the world `cluster`")
    parser.add_argument("--no-corpus", action="store_true", help="fresh seeds only")
    parser.add_argument("--allow-vacuous", action="store_true", help="pass even if a required event never occurs")
    parser.add_argument("--first-failure", action="store_true", help="stop at the first seed that fails")
    parser.add_argument("--processes", type=non_negative, default=os.cpu_count() or 1, help="default: one per core")
    group = parser.add_argument_group("replay")
    group.add_argument("--seed", type=non_negative, help="print this seed's transcript, and compare a second run")
    group.add_argument("--quiet", action="store_true", help="print only the transcript's hash and counts")
    group.add_argument("--once", action="store_true", help="omit the second run")
    group = parser.add_argument_group("planted bugs", "--seeds or --seed replaces each bug's own limit.")
    group.add_argument("--planted", nargs="*", metavar="BUG", help="plant these bugs, or all of the world")
    group.add_argument("--sample", type=non_negative, help="plant at most this many, chosen by the first seed")
    group.add_argument("--record", action="store_true", help=f"save the seeds that find them in {planted.FOUND_BY}")
    group.add_argument("--folder", type=Path, default=planted.ROOT / "build/planted", help="for the patched sources")
    return parser


def plant_bugs(options: argparse.Namespace, base: int) -> int:
    patches = planted.read_patches(WORLDS[options.world] / "planted", options.planted)
    if options.sample:
        patches = planted.sample_patches(patches, options.sample, base)
    if options.seed is not None:
        base = options.seed
        patches = [replace(patch, seeds_max=1, seed_filter="", recorded_seed=None) for patch in patches]
    elif options.seeds:
        patches = [replace(patch, seeds_max=options.seeds) for patch in patches]
    if options.no_corpus:
        patches = [replace(patch, recorded_seed=None) for patch in patches]
    tree = planted.PatchedTree(options.folder.resolve(), options.world)
    print(f"copying the tree; seeds from {base} on", flush=True)
    tree.copy_sources(native=any(patch.native for patch in patches))
    missed = [patch.path.stem for patch in patches if not planted.check_patch(tree, patch, base, record=options.record)]
    if missed:
        command = f"make sim WORLD={options.world} PLANTED=1 SIM_BASE={base} ARGS=--no-corpus"
        print(f'reproduce with: {command} BUGS="{" ".join(missed)}"')
    print(f"{len(patches) - len(missed)} of {len(patches)} planted bugs found")
    return 1 if missed else 0


@contextmanager
def seed_pool(processes: int) -> Iterator[Executor | None]:
    """Forked, so that the world is imported once."""
    if processes < 2:
        yield None
        return
    pool = ProcessPoolExecutor(processes, multiprocessing.get_context("fork"))
    try:
        yield pool
    finally:
        for worker in multiprocessing.active_children():  # nobody reads their results, and a planted bug may hang them
            worker.kill()
        pool.shutdown()


def run_seeds(simulator: Simulator, options: argparse.Namespace, base: int) -> int:
    count = DEFAULT_SEEDS if options.seeds is None else options.seeds
    corpus = [] if options.no_corpus else [seed for seed, _ in read_corpus(simulator.corpus)]
    print(f"{len(corpus)} seeds of the corpus, then {count} from {base} on", flush=True)
    is_wanted, impossible = simulator.seed_filters.get(options.filter, (None, ()))
    simulator = simulator.without(impossible)
    seeds = [*corpus, *fresh_seeds(count, base, is_wanted)]
    failures_max = 1 if options.first_failure else 5
    with seed_pool(min(options.processes, len(seeds))) as pool:
        campaign = run_campaign(simulator, seeds, lambda line: print(line, flush=True), failures_max, pool)
    print(campaign.summary())
    if campaign.missing():
        print(f"{len(campaign.missing())} of {len(simulator.demanded)} required events never occurred")
    for failure in campaign.failures():
        print(f"add to {simulator.corpus.relative_to(planted.ROOT)}: {failure.seed}  # {failure.violation[:80]}")
        print(f"reproduce with: {simulator.reproduce(failure.seed)}")
    return 1 if campaign.failures() or (campaign.missing() and not options.allow_vacuous) else 0


def main() -> int:
    parser = argument_parser()
    options = parser.parse_args()
    if options.world not in WORLDS:
        parser.error(f"unknown WORLD {options.world!r}; the worlds are {', '.join(WORLDS)}")
    base = options.base if options.base is not None else int(time.time() * 1_000) % SEED_SPACE
    if options.planted is not None:
        if 0 in (options.seeds, options.sample):
            parser.error("with --planted, --seeds and --sample must be at least 1")
        if options.filter:
            parser.error("--filter does not apply to planted bugs: each patch names its own")
        return plant_bugs(options, base)
    if options.record or options.sample is not None:
        parser.error("--record and --sample need --planted")
    gc.set_threshold(50_000, 20, 20)
    simulator = load_simulator(options.world)
    gc.freeze()  # the modules live to the end
    if options.filter and options.filter not in simulator.seed_filters:
        filters = ", ".join(simulator.seed_filters) or "none"
        parser.error(f"unknown FILTER {options.filter!r}; the world {options.world} has {filters}")
    if options.seed is not None:
        return replay(simulator, options.seed, quiet=options.quiet, once=options.once)
    return run_seeds(simulator, options, base)


if __name__ == "__main__":
    sys.exit(main())
