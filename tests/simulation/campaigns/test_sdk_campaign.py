"""A few seeds of the simulator of the SDK's transport, the same every time. `make sim WORLD=sdk` draws fresh ones."""

from __future__ import annotations

import pytest

from tests.simulation.campaign import run_campaign
from tests.simulation.worlds.sdk.bulk_writes import BULK_EVENTS
from tests.simulation.worlds.sdk.floods import FLOOD_EVENTS
from tests.simulation.worlds.sdk.functions import FUNCTION_EVENTS, has_functions
from tests.simulation.worlds.sdk.simulator import SIMULATOR

pytestmark = pytest.mark.slow

SEEDS = [305, 69]
BULK_SEEDS = [12, 28, 44]
FLOOD_SEEDS = [11, 27, 91]  # snapshots, transactions and nested calls


def test_sdk_guarantees_hold_on_faulty_networks_and_runs_are_deterministic() -> None:
    campaign = run_campaign(SIMULATOR, [*SEEDS, SEEDS[0]], print)
    assert not campaign.failures(), campaign.summary()
    assert campaign.results[0].digest == campaign.results[-1].digest
    for event in ("connections_forgotten", "pings_for_the_dead", "gateways_stopped", "streams_above_goaway"):
        assert campaign.counts[event], campaign.summary()


def test_healthy_cluster_refuses_no_slow_cancelled_or_nested_function() -> None:
    seeds = list(filter(has_functions, range(100, 180)))
    campaign = run_campaign(SIMULATOR, [*seeds, seeds[0]], print)
    assert not campaign.failures(), campaign.summary()
    assert campaign.results[0].digest == campaign.results[-1].digest
    assert all(campaign.counts[event] for event in FUNCTION_EVENTS), campaign.summary()


def test_interrupted_bulk_writes_end_with_the_right_rows() -> None:
    campaign = run_campaign(SIMULATOR, BULK_SEEDS, print)
    assert not campaign.failures(), campaign.summary()
    assert all(campaign.counts[event] for event in BULK_EVENTS), campaign.summary()


def test_flood_keeps_half_of_the_peak_rate() -> None:
    campaign = run_campaign(SIMULATOR, FLOOD_SEEDS, print)
    assert not campaign.failures(), campaign.summary()
    assert all(campaign.counts[event] for event in FLOOD_EVENTS), campaign.summary()
