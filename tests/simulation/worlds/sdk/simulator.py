"""The events that a campaign of this world must trigger, and the other counts that it reports."""

from __future__ import annotations

from collections.abc import Callable

from tests.harness.sim.result import RunResult
from tests.simulation.campaign import Simulator
from tests.simulation.worlds.sdk.bulk_writes import BULK_EVENTS, has_bulk_writes, run_bulk_writes
from tests.simulation.worlds.sdk.floods import FLOOD_EVENTS, has_flood, run_flood
from tests.simulation.worlds.sdk.functions import FUNCTION_EVENTS, has_functions, run_functions
from tests.simulation.worlds.sdk.world import run_sdk

_FAULT_EVENTS = {
    "pipelined_calls": "pipelined calls",
    "single_calls": "single calls",
    "calls_cancelled": "cancelled calls",
    "calls_lost": "failed calls",
    "unknown_that_happened": "unanswered puts done",
    "changes_watched": "changes watched",
    "stale_copies_seen": "stale live copies",
    "locks_acquired": "locks acquired",
    "connections_forgotten": "NAT losses",
    "idle_connections_forgotten": "NAT timeouts",
    "connections_reset": "resets within data",
    "short_sends": "full sockets",
    "windows_full": "full windows",
    "streams_above_goaway": "streams above GOAWAY",
    "streams_refused": "refused streams",
    "streams_cut": "streams cut by proxies",
    "pings_for_the_dead": "hangs behind proxies",
    "gateways_cut_off": "gateways cut off",
    "gateways_stopped": "graceful stops",
    "gateways_crashed": "crashes",
}


def _run(seed: int, echo: Callable[[str], None] | None = None) -> RunResult:
    if has_bulk_writes(seed):
        return run_bulk_writes(seed, echo)
    if has_flood(seed):
        return run_flood(seed, echo)
    return run_functions(seed, echo) if has_functions(seed) else run_sdk(seed, echo)


SIMULATOR = Simulator(
    "sdk",
    _run,
    _FAULT_EVENTS | FUNCTION_EVENTS | FLOOD_EVENTS | BULK_EVENTS,
    ("pipelines", "pipelines_unknown", "goaways", "gateways_frozen", "idle_periods"),
    {
        "functions": (has_functions, [*_FAULT_EVENTS, *FLOOD_EVENTS, *BULK_EVENTS]),
        "floods": (has_flood, [*_FAULT_EVENTS, *FUNCTION_EVENTS, *BULK_EVENTS]),
        "bulk": (has_bulk_writes, [*_FAULT_EVENTS, *FUNCTION_EVENTS, *FLOOD_EVENTS]),
    },
)
