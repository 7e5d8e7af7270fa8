"""Checks the rules of overload for each kind of call, with the SDK's defaults. It needs an idle machine.

A burst: as many calls as took 2 s at 16 at a time, up to 2,000, are sent at once. All must succeed.
Overload: after a burst that fills the timeout, calls arrive at three times the peak rate. After three timeouts,
two thirds of the peak must succeed, and most failures must come within half of the timeout. All calls of another client
must succeed. Refusals take CPU time from successes, so the bar falls to one third as the client's core fills.

The cores of a virtual machine can change their speed by half within seconds. So ratios are corrected for it, in both
directions, as in the soak test.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import itertools
import multiprocessing
import statistics
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from typing import NamedTuple

from flotta import AsyncClient

from bench.harness.cpu_speed import CoreSpeed
from tests.e2e.gateway.request_mix import KINDS, SITES, RequestMix, filled_site

ROWS = 10_000
PACED = 16
PACED_S = 2
BURST_CALLS_MAX = 2_000
BURST_RATIO_MAX = 1.5
TIMEOUT_S = 5
RECOVERY_S = 3 * TIMEOUT_S  # as in docs/reference/limits.md
OPEN_CALLS_MAX = 20_000
OPEN_CALLS_BY_KIND = {
    "large_put": 300,  # for the client's memory
    "take": 500,  # each call is a consumer, which waits instead of failing
}
SPEED_SAMPLE_S = 0.05
STARTS_PER_TURN = 1_000  # so that the client's own event loop is not what is overloaded
GC_THRESHOLD = 200_000  # for the same reason: by default, thousands of open calls cost it half of its time


class Call(NamedTuple):
    outcome: str
    began_s: float
    ended_s: float


class Peak(NamedTuple):
    rate: float
    core_speed: float


async def run_paced(mix, kind):
    """The number of calls, and their time."""
    began_s = time.monotonic()
    calls = 0

    async def call_in_turn():
        nonlocal calls
        while calls < BURST_CALLS_MAX and time.monotonic() - began_s < PACED_S:
            calls += 1
            await getattr(mix, kind)(calls)

    await asyncio.gather(*(call_in_turn() for _ in range(PACED)))
    return calls, time.monotonic() - began_s


async def check_burst(mix, kind, speed, problems):
    """Returns the peak rate. A short burst is repeated, because a single one misses the cost of background work."""
    speed.taken()
    calls, paced_s = await run_paced(mix, kind)
    paced = Peak(calls / paced_s, speed.taken())
    began_s = time.monotonic()
    outcomes = Counter()
    while (took_s := time.monotonic() - began_s) < PACED_S:
        outcomes.update(await mix.burst(kind, calls, calls))
    burst = Peak(outcomes["ok"] / took_s, speed.taken())
    speedup = burst.core_speed / paced.core_speed
    burst_s = took_s * calls / outcomes.total()
    print(f"{kind}: {calls} at once in {burst_s:.2f} s, {burst_s / paced_s:.2f} of {PACED} at a time, {dict(outcomes)}")
    print(f"  core speed {speedup:.2f}, corrected {burst_s * speedup / paced_s:.2f}")
    if set(outcomes) != {"ok"}:
        problems.append("calls of a burst failed")
    if burst_s * speedup > BURST_RATIO_MAX * paced_s:
        problems.append("a burst was slow")
    return max(paced, burst)


async def offer_load(address, kind, peak, seconds):
    """Returns the calls, and the share of a core that this process has used."""
    gc.set_threshold(GC_THRESHOLD)
    zero_cpu_s = time.process_time()
    calls = []
    open_max = OPEN_CALLS_BY_KIND.get(kind, OPEN_CALLS_MAX)
    zero_s = time.monotonic()

    async def call(n):
        began_s = time.monotonic() - zero_s
        outcome = await mix.outcome(kind, n)
        calls.append(Call(outcome, began_s, time.monotonic() - zero_s))

    async with AsyncClient(address) as client, asyncio.TaskGroup() as tasks:
        mix = RequestMix(client, ROWS)
        started = 0
        missed = 0
        while (now_s := time.monotonic() - zero_s) < seconds:
            arrived = int(peak * (TIMEOUT_S + 3 * now_s))
            if now_s > TIMEOUT_S:  # if this process has fallen behind, catching up would multiply the rate
                missed = max(missed, arrived - started - STARTS_PER_TURN)
            due = min(arrived - missed, started + STARTS_PER_TURN, len(calls) + open_max)
            for n in range(started, due):
                tasks.create_task(call(n))
            started = due
            await asyncio.sleep(0.002)
        client_cpu = (time.process_time() - zero_cpu_s) / now_s
    return calls, min(client_cpu, 1)


def run_load_process(*arguments):
    return asyncio.run(offer_load(*arguments))


async def speed_between(speed, from_s, until_s):
    await asyncio.sleep(from_s)
    speed.taken()
    await asyncio.sleep(until_s - from_s)
    return speed.taken()


async def check_overload(mix, address, kind, peak, seconds, speed, problems):
    quiet = Counter()
    settled_s = min(RECOVERY_S, seconds * 3 / 4)
    settled_speed = asyncio.create_task(speed_between(speed, settled_s, seconds))
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        load = pool.submit(run_load_process, address, kind, peak.rate, seconds)
        quiet_kinds = itertools.cycle((kind, "get", "put", "query"))
        while not load.done():
            quiet.update([await mix.outcome(next(quiet_kinds), 0)])
            await asyncio.sleep(0.1)
    speedup = await settled_speed / peak.core_speed
    all_calls, client_cpu = load.result()
    calls = [call for call in all_calls if settled_s <= call.ended_s < seconds]
    outcomes = Counter(call.outcome for call in calls)
    share = outcomes["ok"] / (seconds - settled_s) / peak.rate
    failure_s = statistics.median([call.ended_s - call.began_s for call in calls if call.outcome != "ok"] or [0])
    print(f"  overload: {share:.2f} of {peak.rate:.0f}/s, {dict(outcomes)}, median failure after {failure_s:.2f} s")
    served = Counter(int(call.ended_s) for call in all_calls if call.outcome == "ok")
    print("  each second:", *(f"{served[second] / peak.rate:.1f}" for second in range(int(seconds))))
    print(f"  core speed {speedup:.2f}, corrected {share / speedup:.2f}")
    share_min = (2 - client_cpu) / 3
    print(f"  the client used {client_cpu:.0%} of a core, so the bar is {share_min:.2f}")
    print(f"  other client: {dict(quiet)}", flush=True)
    if set(outcomes) == {"ok"}:
        print("  no call failed, so this load did not test refusals")
    if share / speedup < share_min:
        problems.append("the rate collapsed")
    if failure_s > TIMEOUT_S / 2:
        problems.append("the excess was refused slowly")
    if set(quiet) != {"ok"}:
        problems.append("calls of another client failed")


async def check_site(site, kinds, seconds):
    print(f"--- {site}")
    problems = {kind: [] for kind in kinds}
    with tempfile.TemporaryDirectory(prefix="flotta-bursts-") as folder, CoreSpeed(SPEED_SAMPLE_S) as speed:
        async with filled_site(site, Path(folder), ROWS) as address, AsyncClient(address) as client:
            mix = RequestMix(client, ROWS)
            for kind in kinds:
                peak = await check_burst(mix, kind, speed, problems[kind])
                if seconds:
                    await check_overload(mix, address, kind, peak, seconds, speed, problems[kind])
    return [f"{site}, {kind}: {problem}" for kind in kinds for problem in problems[kind]]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--sites", nargs="+", choices=SITES, default=list(SITES))
    parser.add_argument("--kinds", nargs="+", choices=KINDS, default=KINDS)
    parser.add_argument("--seconds", type=float, default=20, help="of each overload; 0 runs only the bursts")
    given = parser.parse_args()
    gc.set_threshold(GC_THRESHOLD)  # the peak is measured in the same way
    problems = [line for site in given.sites for line in asyncio.run(check_site(site, given.kinds, given.seconds))]
    print("\n".join(problems) or "All rules hold.")
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
