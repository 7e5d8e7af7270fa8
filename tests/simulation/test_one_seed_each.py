"""One seed of each simulator, for `make test`. The campaign tests run other seeds, and `make nightly` fresh ones.

The embedded simulator is in test_embedded_nemesis.py.
"""

import pytest
from campaign import ARCHIVE, CLUSTER, COMMITS, LOCKS, NETWORK, SDK, SHARDS, SPLIT
from worlds.growth.world import SIMULATOR as GROWTH

RUNS = [
    (SHARDS, 101, ("power_cuts", "snapshots_installed")),
    (CLUSTER, 105, ("elections", "crashes")),
    (LOCKS, 102, ("locks_acquired", "calls_disturbed")),
    (SDK, 101, ("pipelined_calls", "changes_watched")),
    (NETWORK, 215, ("calls", "cut_off_reports")),
    (ARCHIVE, 101, ("restores_compared", "archivers_killed")),
    (SPLIT, 101, ("children_checked",)),
    (GROWTH, 101, ("splits",)),
    (COMMITS, 102, ("cross_shard_commits", "lost_messages", "lasting_faults")),
]


@pytest.mark.parametrize(("simulator", "seed", "events"), RUNS, ids=[simulator.target for simulator, _, _ in RUNS])
def test_invariants_hold(simulator, seed, events):
    result = simulator.run(seed, None)
    assert not result.violation, f"{result.violation}\n{simulator.reproduce(seed)}"
    missing = [event for event in events if not result.counts.get(event)]
    assert not missing, f"seed {seed} does not cause {missing}; choose one that does"
