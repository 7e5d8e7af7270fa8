"""When a coordinator skips ids of groups."""

from dataclasses import replace

from flotta_coordinator.core.commands.node_commands import RegisterNode
from flotta_coordinator.core.state import ClusterState, Counters
from flotta_coordinator.core.transitions import apply
from flotta_coordinator.group_skip import GroupSkip

FOUNDED = ClusterState(cluster_id="c", counters=Counters(group_id=9))
COMMAND = RegisterNode("node-1", "node-1:8001", "local")


def test_a_process_skips_once_and_repeats_that_until_it_is_applied():
    skip = GroupSkip(1_000)
    lost = skip.add_to(COMMAND, FOUNDED)
    assert skip.add_to(COMMAND, FOUNDED) == lost
    state = apply(FOUNDED, lost, 1).state
    assert state.counters.group_id == 1_009
    assert skip.add_to(COMMAND, state) == COMMAND


def test_the_counter_never_goes_back():
    assert apply(FOUNDED, replace(COMMAND, group_min=5), 1).state.counters.group_id == 9


def test_the_founding_process_skips_nothing():
    skip = GroupSkip(1_000)
    assert skip.add_to(COMMAND, ClusterState()) == COMMAND
    assert skip.add_to(COMMAND, FOUNDED) == COMMAND
