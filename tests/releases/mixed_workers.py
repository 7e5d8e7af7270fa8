"""`flotta worker` of two releases shares a queue, on a server of each: every job must run once, and in order.

.venv/bin/python tests/releases/mixed_workers.py /path/to/a/checkout/of/the/other/release
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

from flotta.local_cluster import look

from tests.harness.cluster.other_release import python_of
from tests.harness.queues.order_fleet import OrderFleet
from tests.harness.waiting import wait_until


def start_server(python: str, folder: Path, stack: ExitStack) -> str:
    ports = ("--gateway-port", "0", "--admin-port", "0", "--regatta-port", "0")
    environ = {name: value for name, value in os.environ.items() if not name.startswith(("FLOTTA_", "KVDB_"))}
    command = [python, "-m", "flotta", "dev", "--data", "data", "--shards", "1", *ports]
    server = stack.enter_context(subprocess.Popen(command, cwd=folder, env=environ, stdout=subprocess.DEVNULL))
    stack.callback(server.terminate)
    return wait_until(lambda: look(folder / "data").addresses.get("gateway"), "the server")


def share_queue(fleet: OrderFleet, other_python: str) -> str:
    with fleet.load():
        other = fleet.start(1, python=other_python)
        this = fleet.start(1)
        listed = [json.loads(line) for line in fleet.command("queue", "workers", "orders", "--json").splitlines()]
        assert len(listed) == 2 and this.pid in [worker["pid"] for worker in listed], listed
        stats = json.loads(fleet.command("queue", "stats", "orders", "--json", python=other_python))
        assert stats["consumers"] == 2, stats
        fleet.stop(other)
        other = fleet.start(1, python=other_python)
        fleet.stop(this)
    fleet.wait_for_earlier_jobs()
    fleet.stop(other)
    shares = Counter("this" if run.worker == this.name else "other" for run in fleet.runs("event"))
    return f"{fleet.check_order()} jobs ran once and in order, by release: {dict(shares)}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("other", type=Path, help="a checkout of the other release")
    other = parser.parse_args().other.resolve()
    other_python = str(python_of(other))
    for release, python in (("the other", other_python), ("this", sys.executable)):
        with ExitStack() as stack:
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            fleet = OrderFleet(start_server(python, folder, stack), folder, stack)
            print(f"on a server of {release} release, {share_queue(fleet, other_python)}", flush=True)


if __name__ == "__main__":
    main()
