"""Runs plain calls, transactions, watches and locks while one of three hosts has a network fault. No call may fail, and
the history must be consistent. Needs root. See docs/contributing/campaigns.md."""

import argparse
import asyncio
import json
import re
import sys
import time
from collections import Counter
from contextlib import AsyncExitStack
from datetime import UTC, datetime
from pathlib import Path

TESTS = Path(__file__).resolve().parents[2]

from flotta_cluster.health.kinds import LINK_BROKEN  # noqa: E402

from bench.harness import host_cluster  # noqa: E402
from bench.harness.hosts import HOSTS, NAMESPACES, create_hosts, dropping, enter_sandbox, ip_of  # noqa: E402
from bench.harness.systems import counter  # noqa: E402
from scripts.free_ports import HTTP_OFFSET  # noqa: E402
from tests.campaigns.network.network_faults import FLAP_S, faults_at  # noqa: E402
from tests.harness.processes import host_forks  # noqa: E402

ROW = "{:20} {:>4} {:>6} {:>6} {:>13} {:>9} {:>7} {:>7}"
WAIT_COLUMNS = (("put", "get"), ("transact",), ("lock",), ("watch",))
ERRORS_SHOWN = 8


def parse_arguments():
    names = list(faults_at(1))
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("faults", nargs="*", default=names, metavar="FAULT", help=f"default: {', '.join(names)}")
    parser.add_argument("--host", type=int, choices=HOSTS, help="default: the one that leads the most shards")
    parser.add_argument("--seconds", type=float, default=20, help="duration of each fault (default: 20)")
    parser.add_argument("--pause", type=float, default=0.2, help="mean seconds between a caller's calls (default: 0.2)")
    parser.add_argument("--logs", type=Path, default=TESTS.parent / "build/network", help="default: build/network")
    options = parser.parse_args()
    if unknown := [name for name in options.faults if name not in names]:
        parser.error(f"unknown fault {unknown[0]!r}; the faults are {', '.join(names)}")
    if not (1 <= options.seconds <= 600 and 0.01 <= options.pause <= 5):
        parser.error("--seconds must be from 1 to 600, and --pause from 0.01 to 5")
    return options


def wall_time(monotonic_s):
    return datetime.fromtimestamp(time.time() - time.monotonic() + monotonic_s, UTC).isoformat(timespec="milliseconds")


def broken_links(status):
    return [finding.text for finding in status.findings if finding.kind == LINK_BROKEN]


def alerting_links():
    urls = (f"http://{ip_of(host)}:{host_cluster.COORDINATOR_PORT + HTTP_OFFSET}/metrics" for host in HOSTS)
    return sum(counter(url, f'flotta_coordinator_problems{{kind="{LINK_BROKEN}"}}') for url in urls)


async def inject(fault, seconds, log):
    def names_link(status):
        texts = broken_links(status)
        return len(texts) == 1 and all(re.search(pattern, texts[0]) for pattern in fault.broken_link)

    if fault.flaps:
        for _ in range(max(1, round(seconds / FLAP_S / 2))):
            with dropping(fault.rules):
                await asyncio.sleep(FLAP_S)
            await asyncio.sleep(FLAP_S)
        return
    with dropping(fault.rules):
        await asyncio.sleep(seconds)
        if fault.broken_link:
            await host_cluster.wait_for_status(f"a finding with {fault.broken_link}", names_link)
            assert await asyncio.to_thread(alerting_links), "no coordinator has the metric of FlottaLinkBroken"
        began_s, status = time.monotonic(), await host_cluster.read_status()
        log(f"status took {time.monotonic() - began_s:.1f} s", *status.problems)
        assert not (fault.is_dead and broken_links(status)), status.problems


async def run_fault(load, name, options, log):
    """Prints the fault's row, which includes the calls until the cluster has recovered."""
    status = await host_cluster.wait_until_healthy()
    host, first = options.host or host_cluster.leading_host(status), len(load.calls)
    acquired, release = asyncio.Barrier(len(HOSTS) + 1), asyncio.Event()
    try:
        async with asyncio.TaskGroup() as holders:
            for client in HOSTS:
                holders.create_task(load.hold_lock(client, acquired, release))
            await acquired.wait()
            leaders = [f"{shard.shard_id}={shard.leader}" for shard in status.shards]
            leaders += [peer.node_id for peer in status.coordinators if peer.node_id]
            log(f"{name} starts at host {host}", f"leaders: {' '.join(leaders)}")
            await inject(faults_at(host)[name], options.seconds, log)
            log(f"{name} ends")
            release.set()
        await host_cluster.wait_until_healthy()
        await load.wait_for_progress()
    finally:
        print_row(name, host, load.calls[first:])


def count_calls(calls):
    return sum(call.kind != "watch" for call in calls), sum(bool(call.error) for call in calls)


def print_row(name, host, calls):
    waits = (max((call.wait_s for call in calls if call.kind in kinds), default=0) for kinds in WAIT_COLUMNS)
    print(ROW.format(name, host, *count_calls(calls), *(f"{wait_s:.1f} s" for wait_s in waits)))
    errors = Counter(f"{call.kind}: {call.error[:200]}" for call in calls if call.error)
    for error, number in errors.most_common(ERRORS_SHOWN):
        print(f"  {number:4} × {error}")
    if len(errors) > ERRORS_SHOWN:
        print(f"       and {len(errors) - ERRORS_SHOWN} other errors")


def save_calls(calls, path):
    path.write_text("".join(json.dumps({"began": wall_time(call.began_s), **call._asdict()}) + "\n" for call in calls))


def forked(host, service):
    return host_forks.command(f"{NAMESPACES}/host{host}", service)


async def run(options, data):
    from tests.campaigns.network.network_load import NetworkLoad  # slow to import, and not needed outside the sandbox

    async with AsyncExitStack() as stack:
        events = stack.enter_context((options.logs / "faults.log").open("w", buffering=1))

        def log(*lines):
            print(wall_time(time.monotonic()), "\n    ".join(lines), file=events)

        async def new_clients():
            return {host: await stack.enter_async_context(host_cluster.client_of(host)) for host in HOSTS}

        await stack.enter_async_context(host_cluster.flotta_on_hosts(data, options.logs, forked))
        clients = await new_clients()
        load = NetworkLoad(clients, await host_cluster.key_per_shard(clients[1]), options.pause)
        stack.callback(save_calls, load.calls, options.logs / "calls.jsonl")
        async with load.running():
            await load.wait_for_progress()
            print(ROW.format("", "", "", "", "longest wait:", "", "", "").rstrip())
            print(ROW.format("fault", "host", "calls", "failed", *(", ".join(kinds) for kinds in WAIT_COLUMNS)))
            print_row("none", "", load.calls)
            for name in options.faults:
                load.use_clients(await new_clients())  # the last fault has driven the old ones away from its host
                await run_fault(load, name, options, log)
    calls, failed = count_calls(load.calls)
    print(f"{len(options.faults)} faults, {calls} calls, {failed} failed; the history is consistent")
    return 1 if failed else 0


def main():
    options = parse_arguments()
    data = enter_sandbox()
    options.logs.mkdir(parents=True, exist_ok=True)
    print(f"logs: {options.logs}")
    create_hosts()
    return asyncio.run(run(options, data))


if __name__ == "__main__":
    sys.exit(main())
