"""The rate of a program's other requests while one of eight shards has no leader.

Each shard has one replica, and one node has only the last shard. While that node is down, half of the program's tasks
wait for its shard. The others put to the remaining seven shards, as they did before.
"""

from __future__ import annotations

import os
import secrets
import signal
import sys
import time
from argparse import Namespace
from collections.abc import Callable
from pathlib import Path
from statistics import median
from typing import Any

from flotta import Client, FlottaError
from flotta_cluster.hashing import shard_index

from bench.clients.client_runs import WithClient
from bench.harness.programs import running
from bench.harness.stats import Load, Spread, spread
from bench.harness.systems import Flotta, flotta
from bench.reporting.records import Table

SHARDS, LOST = 8, 7
OTHERS, ALONE = ("node-1", "node-2"), "node-3"
TASKS = 50
ORDER = {"in_flight": TASKS, "value": secrets.token_hex(256), "shards": SHARDS, "lost": LOST}
SECONDS_MIN = 7.0  # longer than the requests' timeout of 5 s, so that later ones wait, too
WARM_UP_S = 1.0
ROUNDS_MIN = 11  # one round's ratio varies from 0.8 to 1.4
PLACED_S = 60
LOOK_MS = 1_000
METRICS = (("rate", 0), ("p50_ms", 2), ("p99_ms", 2))
FACT = "rate beside a shard without a leader ÷ before"


def measured(given: Namespace, folder: Path, module: str) -> tuple[Spread, Table]:
    """The rate of the other tasks during the failure divided by the rate before, and a table of both."""
    rounds, seconds = (1, 0.5) if given.smoke else (max(given.rounds, ROUNDS_MIN), max(given.seconds, SECONDS_MIN))
    options = {"shards": SHARDS, "coordinators": given.coordinators}
    with flotta(folder / "spread", **options, variables={"RF": "1"}) as cluster:
        place(cluster)
        with running(WithClient(folder / "spread-client", cluster, module)) as program:
            program.resume()
            ask = program.programs["program"].ask
            ask("put_beside", **ORDER, seconds=min(seconds, WARM_UP_S), waiting=0)
            rows = [_round(cluster, ask, seconds) for _ in range(rounds)]
    ratio = spread([after.rate / before.rate for before, after in rows])
    cells = [
        [name, *(f"{median(getattr(row[at], figure) for row in rows):.{digits}f}" for figure, digits in METRICS)]
        for at, name in enumerate(("before", f"while {TASKS} other tasks wait for that shard"))
    ]
    title = f"Puts of {TASKS} tasks to the other shards, while one of {SHARDS} has no leader"
    return ratio, Table(title, ["", "ops/s", "p50 ms", "p99 ms"], cells)


def place(cluster: Flotta) -> None:
    """Move the last shard to a node of its own, and the others to the remaining nodes."""
    wanted = {f"shard-{number}": OTHERS[number % len(OTHERS)] for number in range(SHARDS)} | {f"shard-{LOST}": ALONE}
    for shard in cluster.admin("/admin/shards"):
        if shard["replicas"] != [wanted[shard["shard_id"]]]:
            cluster.order(f"/admin/shards/{shard['shard_id']}/replicas", [wanted[shard["shard_id"]]])
    deadline = time.monotonic() + PLACED_S
    while any(
        (shard["leader"], shard["config_state"]) != (wanted[shard["shard_id"]], "STABLE")
        for shard in cluster.admin("/admin/shards")
    ):
        if time.monotonic() > deadline:
            raise SystemExit(f"error: the shards are not where they were ordered to after {PLACED_S} s")
        time.sleep(0.2)


def _round(cluster: Flotta, ask: Callable[..., Any], seconds: float) -> tuple[Load, Load]:
    """The loads before and during the failure. Afterwards the shard has its leader again."""
    before = Load(**ask("put_beside", **ORDER, seconds=seconds, waiting=0))
    os.kill(cluster.pids[ALONE], signal.SIGKILL)
    wait_until(cluster, is_served=False)
    after = Load(**ask("put_beside", **ORDER, seconds=seconds, waiting=TASKS))
    cluster.script("start", ALONE)
    wait_until(cluster, is_served=True)
    print(f"  without a leader: {after.rate:.0f}/s, before {before.rate:.0f}/s", file=sys.stderr, flush=True)
    return before, after


def wait_until(cluster: Flotta, *, is_served: bool) -> None:
    """Wait until the last shard accepts writes, or refuses them."""
    key = next(key for key in map(str, range(1_000)) if shard_index(key.encode(), SHARDS) == LOST)
    deadline = time.monotonic() + PLACED_S
    with Client(cluster.address, timeout_ms=LOOK_MS) as client:
        while time.monotonic() < deadline:
            try:
                client.put(key, b"")
            except FlottaError:
                if not is_served:
                    return
            else:
                if is_served:
                    return
                time.sleep(0.05)
    raise SystemExit(f"error: after {PLACED_S} s {ALONE} {'does not serve' if is_served else 'still serves'} its shard")
