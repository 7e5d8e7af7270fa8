"""Bulk calls that have no limit, at a size that takes many times the default timeout."""

import asyncio
import os
import statistics
import sys
import time
from functools import partial

from flotta import AsyncClient

from tests.campaigns.limits.limit_checks import Layout, check

ROWS_VARIABLE = "LIMITS_RANGE_ROWS"  # for a trial with fewer rows
SHARDS = 8
FILL_ROWS = 5_000
QUIET_S = 3
PAUSE_S = 0.005
SLOWDOWN_MAX = 3
DELETE = "import sys, flotta; print(flotta.Client(sys.argv[1]).table(sys.argv[2]).delete_range('log:'))"


async def measure_latencies(calls, is_over):
    """The seconds that each kind of call took, by its name."""
    latencies = {name: [] for name in calls}
    while not is_over():
        for name, call in calls.items():
            began_s = time.monotonic()
            await call()
            latencies[name].append(time.monotonic() - began_s)
            await asyncio.sleep(PAUSE_S)
    return latencies


def describe(latencies):
    percentiles = statistics.quantiles(latencies, n=100)
    return f"{percentiles[49] * 1000:.1f} ms (p90 {percentiles[89] * 1000:.1f}, p99 {percentiles[98] * 1000:.1f})"


@check("keys per delete_range", Layout())
async def delete_range(target, stated_rows):
    """The deletion has a process of its own, so that it does not delay the other client's event loop."""
    rows = int(os.environ.get(ROWS_VARIABLE, stated_rows))
    table = await target.new_table(SHARDS)
    address = target.cluster.gateway_address()
    for first in range(0, rows, FILL_ROWS):
        keys = (b"log:%08d" % number for number in range(first, min(rows, first + FILL_ROWS)))
        await table.put_many(dict.fromkeys(keys, bytes(100)), atomic=False)
    async with AsyncClient(address) as client:
        other = client.table(table.name)
        calls = {"put": partial(other.put, "other", "value"), "get": partial(other.get, "other")}
        quiet_until_s = time.monotonic() + QUIET_S
        quiet = await measure_latencies(calls, lambda: time.monotonic() > quiet_until_s)
        command = (sys.executable, "-c", DELETE, address, table.name)
        deletion = await asyncio.create_subprocess_exec(*command, stdout=asyncio.subprocess.PIPE)
        try:
            busy = await measure_latencies(calls, lambda: deletion.returncode is not None)
        finally:
            if deletion.returncode is None:
                deletion.kill()
            output, _ = await deletion.communicate()
    assert (deletion.returncode, output.strip()) == (0, b"%d" % rows)
    assert [entry.key async for entry in table.scan()] == [b"other"]
    report = "; ".join(f"{name} {describe(busy[name])}, before {describe(quiet[name])}" for name in calls)
    for name in calls:
        assert statistics.median(busy[name]) <= SLOWDOWN_MAX * statistics.median(quiet[name]), report
    return f"{rows:,} rows on {SHARDS} shards; median latency of another client: {report}"
