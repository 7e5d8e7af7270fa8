"""A process that deletes a range is killed at random instants, and started again."""

import random
import signal
import subprocess
import sys

import pytest
from flotta import Client

from tests.harness.cluster.dev_process import dev

pytestmark = pytest.mark.slow

ROWS = 60_000
NEIGHBOURS = {b"log": b"before", b"log;": b"after"}
DELETE = """
import os, signal, sys, threading
import flotta

address, table, delay_s = sys.argv[1:]
killer = threading.Timer(float(delay_s), os.kill, (os.getpid(), signal.SIGKILL))

def die_within_next_step(deleted):
    if killer.ident is None:
        killer.start()
    else:
        killer.join()

flotta.Client(address, timeout_ms=60_000).table(table).delete_range("log:", on_progress=die_within_next_step)
"""


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    with dev(tmp_path_factory.mktemp("dev") / "data", "--shards", "1") as run:
        run.announced()
        yield run.endpoints()["gateway"]


@pytest.mark.parametrize(("shards", "seed"), [(1, 1), (4, 2)])
def test_resumed_deletion_leaves_the_right_rows(address, shards, seed):
    rng = random.Random(seed)
    with Client(address, timeout_ms=60_000) as client:
        table = client.table(client.create_table(f"logs-{shards}", shards=shards).name)
        table.put_many({b"log:%06d" % number: b"x" for number in range(ROWS)} | NEIGHBOURS, atomic=False)
        left = ROWS
        for _ in range(4):
            delay_s = rng.uniform(0, 0.005 * shards)
            killed = subprocess.run([sys.executable, "-c", DELETE, address, table.name, str(delay_s)], check=False)
            assert killed.returncode == -signal.SIGKILL
            earlier = left
            left = table.count("log:")
            assert 0 < left < earlier
        assert 0 < table.delete_range("log:") <= left  # a commit of the killed process may have been under way
        assert {entry.key: entry.value for entry in table.scan()} == NEIGHBOURS
