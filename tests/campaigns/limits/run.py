"""Tries the limits of docs/reference/limits.md at their stated sizes and above, while another client writes.

Clients keep their default timeouts, so run it on an idle machine. The logs of each cluster stay in build/limits.
"""

from __future__ import annotations

import argparse
import asyncio
import resource
import shutil
import sys
import tempfile
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, asynccontextmanager
from functools import partial
from pathlib import Path

import pytest
from flotta import AsyncClient

from tests.campaigns.limits import (
    bulk_sizes,  # noqa: F401 - each of these registers its checks
    cluster_sizes,  # noqa: F401
    embedded_sizes,
    face_sizes,  # noqa: F401
    input_sizes,  # noqa: F401
    queue_sizes,  # noqa: F401
    request_sizes,  # noqa: F401
)
from tests.campaigns.limits.limit_checks import CHECKS, EMBEDDED, UNTESTED, Target, for_each
from tests.campaigns.limits.limits_page import numbers_in, stated_limits
from tests.harness.cluster.process_cluster import running

LOGS = Path(__file__).resolve().parents[3] / "build" / "limits"
CHECK_TIMEOUT_S = 1200
WRITE_PAUSE_S = 0.02
FAILURES = (Exception, BaseExceptionGroup, pytest.fail.Exception)


@asynccontextmanager
async def open_target(layout, name):
    """Yields the target of the checks, and the put and get of the concurrent writer."""
    with tempfile.TemporaryDirectory(prefix="flotta-limits-") as directory, ExitStack() as resources:
        folder = Path(directory)
        if layout is EMBEDDED:
            async with embedded_sizes.open_databases(folder, embedded_sizes.make_peers(layout.nodes)) as nodes:
                yield nodes[0], nodes[1].put, partial(embedded_sizes.get, nodes[2])
            return
        shutil.rmtree(LOGS / name, ignore_errors=True)
        (LOGS / name).mkdir(parents=True)
        (folder / "logs").symlink_to(LOGS / name)
        settings = {
            "FLOTTA_STORAGE_FUNCTIONS": "tests.campaigns.limits.limit_functions",
            "FLOTTA_STORAGE_MEMORY_BYTES": layout.memory,
        }
        sizes = {"coordinators": layout.coordinators, "nodes": layout.nodes, "shards": layout.shards}
        async with (
            running(folder, **sizes, gateways=1, regatta=True, settings=settings) as cluster,
            AsyncClient(cluster.gateway_address()) as client,
            AsyncClient(cluster.gateway_address()) as writer,
        ):

            async def get(key):
                entry = await writer.get(key)
                return entry and entry.value

            yield Target(cluster, client, resources), writer.put, get
            exited = [member for member in cluster.members() if not cluster.alive(member)]
            assert not exited, f"{exited} exited"


async def run_check(name, stated, target, put, get):
    """Returns what was tested, and the result. Every concurrent write must succeed, and be readable afterwards."""
    check, latencies, began = CHECKS[name], {}, time.monotonic()

    async def verify(key):
        assert await get(key) == key, f"the write of {key} is lost"

    async with asyncio.timeout(CHECK_TIMEOUT_S):
        async with asyncio.TaskGroup() as tasks:
            task = tasks.create_task(check.run(target, *numbers_in(stated)))
            while not task.done():
                key, sent = f"writer:{name}:{len(latencies)}".encode(), time.monotonic()
                await put(key, key)
                latencies[key] = time.monotonic() - sent
                await asyncio.sleep(WRITE_PAUSE_S)
        await for_each(verify, latencies)
    measured = f"{time.monotonic() - began:.0f} s, slowest write {max(latencies.values()):.2f} s"
    if check.gap:
        return f"{task.result()} ({check.gap})", f"holds at that size: {measured}"
    return task.result(), f"holds: {measured}"


def report_failure(error, names):
    traceback.print_exception(error, file=sys.stdout)
    print(f'reproduce with: make limits CHECKS="{" ".join(names)}"')
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return "", f"FAILED: {error!r:.200}"


async def run_checks(names, stated):
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(32))  # for calls of the admin API
    results = {}
    for layout in dict.fromkeys(CHECKS[name].layout for name in names):
        items = {name: CHECKS[name].item for name in names if CHECKS[name].layout is layout}
        try:
            async with open_target(layout, next(iter(items))) as opened:
                for name, item in items.items():
                    try:
                        results[item] = await run_check(name, stated[item], *opened)
                    except FAILURES as error:
                        results[item] = report_failure(error, [name])
                    print(f"==> {name}: {results[item][1]}", flush=True)
        except FAILURES as error:
            results |= dict.fromkeys(items.values(), report_failure(error, items))
    return results


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("checks", nargs="*", help=f"default: all of {', '.join(CHECKS)}")
    names, stated = parser.parse_args().checks, stated_limits()
    if unknown := [name for name in names if name not in CHECKS]:
        parser.error(f"unknown check {unknown[0]!r}; the checks are {', '.join(CHECKS)}")
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))  # a socket for each registered node
    results = asyncio.run(run_checks([name for name in CHECKS if name in names or not names], stated))
    if not names:
        results |= {item: (f"no ({reason})", "not tested") for item, reason in UNTESTED.items()}
    print("\n| item | stated | tested | result |\n|---|---|---|---|")
    for item in filter(results.__contains__, stated):
        print(f"| {' | '.join((item, stated[item], *results[item]))} |")
    verdicts = [result.partition(":")[0] for _, result in results.values()]
    held, smaller, untested, failed = map(verdicts.count, ("holds", "holds at that size", "not tested", "FAILED"))
    print(f"\n{held} limits hold, {smaller} hold at a smaller size, {untested} not tested, {failed} failed")
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main())
