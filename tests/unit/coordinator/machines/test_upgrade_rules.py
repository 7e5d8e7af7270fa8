"""When the level in use may rise."""

from __future__ import annotations

from dataclasses import replace

import pytest
from flotta_cluster.features import FLOOR
from flotta_coordinator.core.commands.coordinator_commands import FinishUpgrade, FoundCluster
from flotta_coordinator.core.commands.node_commands import HelloNode, NodeObservation, ObserveNodes
from flotta_coordinator.core.commands.table_commands import InitShards
from flotta_coordinator.core.state import ClusterState, NodeStatus
from flotta_coordinator.core.transitions import apply
from flotta_coordinator.core.upgrades.upgrade_rules import (
    LevelReport,
    UpgradeView,
    is_due,
    is_held,
    may_confirm_soon,
    unconfirmed,
    why_not_finish,
)
from flotta_coordinator.core.upgrades.upgrade_transitions import level_in_use

PREVIOUS = 40
NEXT = 44
OLD = LevelReport(PREVIOUS, PREVIOUS)
NEW = LevelReport(NEXT, PREVIOUS)
HOLDING = LevelReport(NEXT, PREVIOUS, held=NEXT)
FINISHED = LevelReport(NEXT, NEXT, held=NEXT)


def after(state, *commands):
    for command in commands:
        state = apply(state, command, 1).state
    return state


def observed(status, *names):
    return ObserveNodes(tuple(NodeObservation(name, status, 0, 0) for name in names))


def hello(name):
    return HelloNode(name, f"{name}:1", "", f"store-{name}", "", 0)


EMPTY = after(ClusterState(), FoundCluster("one"))
UNRECORDED = after(EMPTY, hello("a"), observed(NodeStatus.ALIVE, "a"), InitShards(1, 1))
STATE = after(UNRECORDED, FinishUpgrade(PREVIOUS), hello("spare"), observed(NodeStatus.ALIVE, "spare"))


def view_of(state=STATE, *, members_level=NEXT, **changes):
    """All run the next release, except as the `changes` say. None: the process has not reported."""
    reports = {"c1": NEW, "c2": NEW, "a": NEW, "spare": NEW} | changes
    coordinators = {name: reports.pop(name) for name in ("c1", "c2")}
    nodes = {name: report for name, report in reports.items() if report is not None}
    return UpgradeView(state, NEXT, members_level, coordinators, nodes)


def test_level_in_use_only_rises():
    assert level_in_use(UNRECORDED) == FLOOR
    finished = after(STATE, FinishUpgrade(NEXT))
    assert level_in_use(finished) == NEXT and finished.decisions[-1].kind == "upgrade-finished"
    assert after(finished, FinishUpgrade(PREVIOUS), FinishUpgrade(NEXT)) == finished


def test_upgrade_without_a_hold_finishes_by_itself():
    assert is_due(view_of())
    assert not is_due(view_of(after(STATE, FinishUpgrade(NEXT))))


@pytest.mark.parametrize("name", ["c1", "c2", "a", "spare"])
@pytest.mark.parametrize("report", [HOLDING, OLD, None])
def test_one_process_that_holds_or_may_hold_keeps_the_level(name, report):
    assert not is_due(view_of(**{name: report}))


def test_hold_of_an_earlier_upgrade_has_lapsed():
    assert is_due(view_of(a=LevelReport(NEXT, PREVIOUS, held=PREVIOUS)))
    assert is_held(STATE, NEXT, NEXT)
    assert not is_held(STATE, NEXT, PREVIOUS), "the cluster has gone back"
    assert not is_held(after(STATE, FinishUpgrade(NEXT)), NEXT, NEXT)


def test_dead_node_delays_the_leader_only_while_it_has_replicas():
    assert is_due(view_of(after(STATE, observed(NodeStatus.DEAD, "spare")), spare=None))
    assert not is_due(view_of(after(STATE, observed(NodeStatus.DEAD, "a")), a=None))


def test_new_cluster_has_nothing_to_hold():
    assert is_due(view_of(EMPTY, c1=HOLDING, c2=None))
    assert not is_due(view_of(EMPTY, members_level=PREVIOUS))
    assert after(EMPTY, FinishUpgrade(NEXT)).decisions == EMPTY.decisions


def test_coordinators_on_older_disks_return_to_the_level_of_the_nodes():
    assert is_due(view_of(c1=HOLDING, c2=HOLDING, a=FINISHED))


@pytest.mark.parametrize(
    ("view", "reason"),
    [
        (view_of(a=OLD, c2=OLD, members_level=PREVIOUS), "an older release still runs on a, c2"),
        (view_of(c2=None, members_level=PREVIOUS), "c2 has not run the new release yet"),
        (view_of(a=None), "the release of a is not known yet"),
    ],
)
def test_finish_is_refused_beside_an_older_release(view, reason):
    assert why_not_finish(view).startswith(reason)


def test_finish_does_not_need_a_machine_that_is_down():
    state = after(STATE, observed(NodeStatus.DEAD, "a"))
    assert not why_not_finish(view_of(state, c1=HOLDING, c2=None, a=HOLDING))
    view = view_of(after(state, FinishUpgrade(NEXT)), c1=FINISHED, c2=None, a=HOLDING)
    assert unconfirmed(view) == ["a", "c2", "spare"] and may_confirm_soon(view)
    assert not may_confirm_soon(replace(view, nodes={"a": HOLDING, "spare": FINISHED}))
