"""Flotta versus PostgreSQL, etcd, MongoDB and Redis: same machine, same run. Each part can run alone.

    python -m bench run                                     what `make bench` runs: all published results
    python -m bench run --page                              what `make bench-page` runs: the Performance page
    python -m bench run --brief                             the same records from shorter, noisier rounds
    python -m bench run --full                              all parts
    python -m bench run --only put --conc 50 --rounds 3     one change, measured quickly
    python -m bench run --parts failover --kills 5
    python -m bench run --parts features --cases rows,web.session --scales 1 --seed 7
    python -m bench run --parts conduit --against ../old    compared with another checkout
    python -m bench run --smoke --full                      every part with tiny counts, to see that it runs

Records are under bench/results, the newest one of each part. A run with settings other than a part's own is saved as
`quick.json`, which is no record.

In the tables, `put x100 c=64 conn=8 h2load` means batches of 100 puts from 64 clients over 8 connections, sent by
h2load instead of ghz. Rates and CPU times are per key, and latencies per request. `read` is a linearizable get, `swap`
a compare-and-swap, and `hand_over` a lock handoff. `0.69 (0.66–0.71)` is the median of the rounds, with min and max.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
import time
import traceback
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path

from bench.clients import everyday, sdk, sharded
from bench.cluster import failover, idle_machine, scale_out
from bench.commands import command_parser
from bench.conduit import run as conduit
from bench.features import run as features
from bench.harness.checkouts import built_checkout
from bench.postgres import metering
from bench.postgres import run as postgres
from bench.queues import run as queues
from bench.queues import workers
from bench.reporting import headline
from bench.reporting.charts import draw
from bench.reporting.goals import GOALS, goal_table
from bench.reporting.provenance import check_commit, peer_versions, start_run
from bench.reporting.records import QUICK, RESULTS, Result, load_all, merged_facts, save
from bench.throughput import core, cross_shard, kvdb, request_costs

PARTS: dict[str, Callable[[argparse.Namespace, Path], Result]] = {
    "everyday": everyday.run,
    "postgres": postgres.run,
    "metering": metering.run,
    "conduit": conduit.run,
    "features": features.run,
    "sharded": sharded.run,
    "gets": kvdb.gets,
    "requests": request_costs.run,
    "sizes": kvdb.sizes,
    "cross-shard": cross_shard.run,
    "queue": queues.run,
    "worker": workers.run,
    "scale-out": scale_out.run,
    "failover": failover.run,
    "core": core.run,
    "idle-machine": idle_machine.run,
    "sdk": sdk.run,
}
# docs/reference/performance.md
PAGE_PARTS = ("conduit", "postgres", "metering", "everyday", "queue", "worker", "failover", "features")
MORE_PARTS = ("sharded", "gets", "requests", "sizes", "cross-shard", "scale-out")
BENCH = (*PAGE_PARTS, *MORE_PARTS)
# They take `--against`.
COMPARING_PARTS = ("conduit", "postgres", "metering", "everyday", "features")
ROUNDS = 5


def make_parser() -> argparse.ArgumentParser:
    parser = command_parser(__name__, __doc__)
    parser.add_argument(
        "--parts", default=",".join(BENCH), help=f"parts to run, with commas between them: {', '.join(PARTS)}"
    )
    parser.add_argument("--full", action="store_true", help="all parts")
    parser.add_argument(
        "--page", action="store_true", help="the Performance page's parts: 2 s for a workload, 100,000 waiting jobs"
    )
    parser.add_argument("--brief", action="store_true", help="1 s for a workload, 5 kills, and 3 and 9 nodes only")
    parser.add_argument("--smoke", action="store_true", help="tiny counts, only to see that everything runs")
    parser.add_argument("--results", type=Path, default=RESULTS, help="directory of the JSON files")
    parser.add_argument("--rounds", type=int, help=f"default: {ROUNDS}, but {features.ROUNDS} in part features")
    parser.add_argument("--seconds", type=float, default=2.5, help="how long each workload runs")
    parser.add_argument("--calls", type=int, default=0, help="calls of each workload, instead of --seconds")
    parser.add_argument("--kills", type=int, default=10, help="part failover: how many nodes to kill")
    parser.add_argument("--backlog", type=int, default=1_000_000, help="part queue: the waiting jobs")
    parser.add_argument("--coordinators", type=int, default=3)
    parser.add_argument(
        "--against",
        type=built_checkout,
        metavar="DIR",
        help=f"parts {', '.join(COMPARING_PARTS)}: also measure this checkout, in the same rounds",
    )
    features.add_arguments(parser)
    narrow = parser.add_argument_group("core only")
    narrow.add_argument("--only", default="put,get", help="operations: put, get or both")
    narrow.add_argument(
        "--systems",
        default="flotta,etcd,redis",
        help="flotta-token: a cluster that checks the token of each call; flotta-archive: one that archives",
    )
    narrow.add_argument("--conc", default="1,50,200", help="numbers of clients")
    narrow.add_argument(
        "--conn", default="1,8", help="numbers of connections that the clients share (one client always has one)"
    )
    narrow.add_argument("--tools", default="ghz,h2load", help="h2load runs from c=16 on, over 8 connections")
    narrow.add_argument("--value-bytes", type=int, default=256)
    narrow.add_argument("--keys", type=int, default=10_000)
    narrow.add_argument("--nodes", type=int, default=3)
    narrow.add_argument("--shards", type=int, default=8)
    return parser


CORE_ONLY = ("only", "systems", "conc", "conn", "tools", "value_bytes", "keys", "nodes", "shards")


def arguments(words: Sequence[str] | None = None) -> argparse.Namespace:
    """The arguments, and `quick`: whether they differ from the parts' own settings."""
    parser = make_parser()
    if parser.parse_args(words).page:
        parser.set_defaults(parts=",".join(PAGE_PARTS), seconds=2.0, backlog=100_000)
    if parser.parse_args(words).brief:
        parser.set_defaults(seconds=1.0, kills=5)
    given = parser.parse_args(words)
    changed = {name for name, value in vars(given).items() if value != parser.get_default(name)}
    # A record states its backlog.
    given.quick = bool(changed - {"parts", "full", "page", "brief", "results", "backlog"})
    given.feature_rounds = given.rounds or features.ROUNDS
    given.rounds = given.rounds or ROUNDS
    if given.full:
        given.parts = ",".join(PARTS)
    elif changed & set(CORE_ONLY):
        given.parts = "core"
    elif changed & set(features.OPTIONS):
        given.parts = "features"
    if given.smoke:
        given.rounds, given.calls, given.conc, given.conn, given.keys = 1, 200, "20", "8", 200
        given.coordinators = 1
    if unknown := set(given.parts.split(",")) - set(PARTS):
        parser.error(f"--parts: unknown part {', '.join(sorted(unknown))}; choose from {', '.join(PARTS)}")
    if given.against and not set(given.parts.split(",")) <= set(COMPARING_PARTS):
        parser.error(f"--against: choose --parts from {', '.join(COMPARING_PARTS)}")
    return given


def run_part(part: str, given: argparse.Namespace) -> Result:
    """A part that fails returns only its error, so that the others still run and its earlier record is replaced."""
    try:
        with tempfile.TemporaryDirectory(prefix="flotta-bench-") as folder:
            peers = peer_versions(part)
            return replace(PARTS[part](given, Path(folder)), peers=peers)
    except SystemExit as exited:
        if not isinstance(exited.code, str):  # SIGTERM
            raise
        error = exited.code.removeprefix("error: ")
        print(exited.code, file=sys.stderr)
    except Exception as failure:
        error = repr(failure)
        traceback.print_exc()
    return Result(part, [], {}, errors=[f"part {part} failed: {error}"])


def main(words: Sequence[str]) -> int:
    given = arguments(words)
    run = start_run()
    results: dict[str, Result] = {}
    for part in given.parts.split(","):
        print(f"part {part}", file=sys.stderr, flush=True)
        began_s = time.monotonic()
        result = run_part(part, given)
        run = check_commit(run)
        result = replace(result, run=run)
        results[part] = result = save(replace(result, part=QUICK) if given.quick else result, given.results)
        print(f"\n{result.text()}\n\npart {part} took {time.monotonic() - began_s:.0f} s", flush=True)
        if result.tables and (chart := draw(result, given.results)):
            print(f"chart: {chart}")
    facts = merged_facts([*results.values()])
    if not given.quick and (goals := [goal for goal in GOALS if goal.fact in facts]):
        print(f"\n{goal_table(facts, goals).text()}")
    if results.keys() & headline.PARTS:
        print(f"\n{headline.headline_table(results if given.quick else load_all(given.results)).text()}")
    errors = [error for result in results.values() for error in result.errors]
    print(f"\nrecords: {given.results}")
    for error in errors:
        print(f"error: {error}", file=sys.stderr)
    return 1 if errors else 0
