"""Checks the rules of overload for each kind of call, with the SDK's defaults. It needs an idle machine.

A burst: as many calls as took 2 s at 16 at a time, up to 2,000, are sent at once. All must succeed.
Overload: after a burst that fills the timeout, calls arrive at three times the peak rate. After two timeouts, half of
the peak must succeed. All calls of another client must succeed. One timeout after the overload, a burst must succeed.

A case in which no call failed has overloaded nothing, and so proves nothing. That happens where one client cannot start
calls faster than the cluster serves them. If no case proves anything, the exit code is 2.

The cores of a virtual machine can change their speed by half within seconds. So ratios are corrected for it, in both
directions, as in the soak test.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import multiprocessing
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, field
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
SETTLED_S = 2 * TIMEOUT_S
PEAK_SHARE_MIN = 1 / 2
OPEN_CALLS_MAX = 100_000
OPEN_LARGE_PUTS_MAX = 1_000  # for the client's memory
SPEED_SAMPLE_S = 0.05
STARTS_PER_TURN = 1_000  # so that the client's own event loop is not what is overloaded


class Load(NamedTuple):
    """The results of the overloading client."""

    outcomes: list[Counter]  # of the calls that ended in each second
    client_cpu: float  # its share of a core
    afterwards: dict  # the outcomes of its burst


@dataclass
class Findings:
    problems: list[str] = field(default_factory=list)
    is_inconclusive: bool = False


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
    zero_cpu_s = time.process_time()
    outcomes = [Counter() for _ in range(seconds)]
    open_max = OPEN_LARGE_PUTS_MAX if kind == "large_put" else OPEN_CALLS_MAX
    ended = 0
    zero_s = time.monotonic()

    async def call(n):
        nonlocal ended
        outcome = await mix.outcome(kind, n)
        ended += 1
        if (second := int(time.monotonic() - zero_s)) < seconds:
            outcomes[second][outcome] += 1

    async with AsyncClient(address) as client, asyncio.TaskGroup() as tasks:
        mix = RequestMix(client, ROWS)
        started = 0
        missed = 0
        while (now_s := time.monotonic() - zero_s) < seconds:
            arrived = int(peak * (TIMEOUT_S + 3 * now_s))
            if now_s > TIMEOUT_S:  # if this process has fallen behind, catching up would multiply the rate
                missed = max(missed, arrived - started - STARTS_PER_TURN)
            due = min(arrived - missed, started + STARTS_PER_TURN, ended + open_max)
            for n in range(started, due):
                tasks.create_task(call(n))
            started = due
            await asyncio.sleep(0.002)
        client_cpu = (time.process_time() - zero_cpu_s) / now_s
        await asyncio.sleep(TIMEOUT_S)
        calls = min(max(int(peak / 2), 1), BURST_CALLS_MAX)
        afterwards = await mix.burst(kind, calls, calls)
    return Load(outcomes, client_cpu, afterwards)


def run_load_process(*arguments):
    return asyncio.run(offer_load(*arguments))


async def speed_between(speed, from_s, until_s):
    await asyncio.sleep(from_s)
    speed.taken()
    await asyncio.sleep(until_s - from_s)
    return speed.taken()


async def check_overload(mix, address, kind, peak, seconds, speed, findings):
    quiet = Counter()
    settled_s = min(SETTLED_S, seconds * 2 // 3)
    settled_speed = asyncio.create_task(speed_between(speed, settled_s, seconds))
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        loading = pool.submit(run_load_process, address, kind, peak.rate, seconds)
        quiet_kinds = itertools.cycle((kind, "get", "put", "query"))
        while not loading.done():
            quiet.update([await mix.outcome(next(quiet_kinds), 0)])
            await asyncio.sleep(0.1)
    speedup = await settled_speed / peak.core_speed
    load = loading.result()
    outcomes = sum(load.outcomes[settled_s:], Counter())
    share = outcomes["ok"] / (seconds - settled_s) / peak.rate
    print(f"  overload: {share:.2f} of {peak.rate:.0f}/s, {dict(outcomes)}")
    print("  each second:", *(f"{second['ok'] / peak.rate:.1f}" for second in load.outcomes))
    print(f"  core speed {speedup:.2f}, corrected {share / speedup:.2f}; client CPU {load.client_cpu:.0%}")
    print(f"  other client: {dict(quiet)}; burst afterwards: {load.afterwards}", flush=True)
    findings.is_inconclusive = set(sum(load.outcomes, Counter())) == {"ok"}
    if share / speedup < PEAK_SHARE_MIN:
        findings.problems.append("the rate fell below half of its peak")
    if set(quiet) != {"ok"}:
        findings.problems.append("calls of another client failed")
    if set(load.afterwards) != {"ok"}:
        findings.problems.append("calls failed one timeout after the overload")


async def check_site(site, kinds, seconds):
    print(f"--- {site}")
    findings = {kind: Findings() for kind in kinds}
    with tempfile.TemporaryDirectory(prefix="flotta-bursts-") as folder, CoreSpeed(SPEED_SAMPLE_S) as speed:
        async with filled_site(site, Path(folder), ROWS) as address, AsyncClient(address) as client:
            mix = RequestMix(client, ROWS)
            for kind in kinds:
                peak = await check_burst(mix, kind, speed, findings[kind].problems)
                if seconds:
                    await check_overload(mix, address, kind, peak, seconds, speed, findings[kind])
    return {f"{site}, {kind}": findings[kind] for kind in kinds}


def report(cases):
    """Returns the exit code."""
    problems = [f"{case}: {problem}" for case, findings in cases.items() for problem in findings.problems]
    unproven = [f"{case}: no call failed, so this proves nothing" for case in cases if cases[case].is_inconclusive]
    print(*problems, *unproven, sep="\n")
    if problems:
        return 1
    if len(unproven) == len(cases):
        return 2
    print(f"All rules hold in {len(cases) - len(unproven)} cases; {len(unproven)} prove nothing.")
    return 0


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--sites", nargs="+", choices=SITES, default=list(SITES))
    parser.add_argument("--kinds", nargs="+", choices=KINDS, default=KINDS)
    parser.add_argument("--seconds", type=int, default=15, help="of each overload; 0 runs only the bursts")
    given = parser.parse_args()
    cases = {}
    for site in given.sites:
        cases |= asyncio.run(check_site(site, given.kinds, given.seconds))
    return report(cases)


if __name__ == "__main__":
    sys.exit(main())
