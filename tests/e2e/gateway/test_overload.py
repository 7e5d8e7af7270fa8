"""Hostile clients on a gateway of a real cluster: a quiet client is answered, memory stays bounded, the log says so.

Small sizes, a few seconds each: `make overload` runs every attack in full. The quiet client's latency is printed, not
asserted. tests/unit/native has each kind of flood against the server alone.
"""

from __future__ import annotations

import json
from pathlib import Path

from tests.harness.cluster.process_cluster import running
from tests.harness.network.attacks import BY_NAME
from tests.harness.network.flood import Flood, Held, Outcome, problems

GROWTH_MIB_MAX = 1_200  # in all: the bounds are 512 MiB of requests in work and as much of unread replies
LOG_LINES_MAX = 16
MOST_S = 90  # each attack ends when the log reports it; a busy machine needs longer
FLOODS = {
    "flood": "calls are queuing: a client is sending faster than it can be served",
    "pings": "a client is flooding its connection with empty frames",
}
"""What is cut or slowed down at once, and the line in the log."""
GIVEN_UP = {"a client leaves its requests unfinished", "a client does not read its reply"}
"""After `stall_ms`, 20 s."""


def held(outcome: Outcome, fresh: Held) -> list[str]:
    """It held, with no more memory than it may have since it was `fresh`; the events of its log."""
    print(f"\n{Outcome.head()}\n{outcome.row()}")
    left_mib = GROWTH_MIB_MAX + fresh.rss_mib - outcome.before.rss_mib
    assert not problems(outcome, growth_mib_max=left_mib, log_lines_max=LOG_LINES_MAX)
    return [json.loads(line)["event"] for line in outcome.log_lines]


async def test_floods_and_stalled_clients_are_dropped_and_logged(tmp_path: Path) -> None:
    """Floods one after the other. Then 10,000 calls without a message, half frames, unread replies:
    all at the same time, until the server has had enough."""
    standing = [BY_NAME[name] for name in ("half-frame", "gives-no-window", "reads-nothing")]
    outcomes: list[Outcome] = []
    async with running(tmp_path, coordinators=1, nodes=1, shards=1, gateways=1) as cluster:
        flood = Flood(cluster, "gateway", cluster.gateway_address(), pause_s=0.2)
        await flood.prepare()
        for name, event in FLOODS.items():
            full = name == "flood"
            outcomes.append(await flood.carry_out(BY_NAME[name], MOST_S, full=full, alone_s=0.05, until={event}))
            assert event in held(outcomes[-1], outcomes[0].before), name
        outcome = await flood.carry_out(
            BY_NAME["streams"], MOST_S, full=False, alone_s=0.05, also=standing, until=GIVEN_UP
        )
        assert set(held(outcome, outcomes[0].before)) >= GIVEN_UP
