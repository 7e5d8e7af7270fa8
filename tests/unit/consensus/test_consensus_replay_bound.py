"""Flushes keep the replay of the next start short, without writing many tiny files."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import flotta_native
import pytest
from flotta_consensus.api import LogEntry
from flotta_consensus.core.driver import Driver
from flotta_consensus.core.effects import Flush
from flotta_consensus.core.replay_bound import ReplayDecision, ReplayPolicy, decide
from flotta_consensus.core.replicas import DriverLimits

from tests.unit.consensus.consensus_fakes import FakeHost, FakeStatus, ListMachine

POLICY = ReplayPolicy(replay_s_max=3.0)


class TimedMachine(ListMachine):
    """The payload of an entry is the number of seconds that applying it takes."""

    def __init__(self, node: Node) -> None:
        super().__init__()
        self._node = node

    def apply_many(self, entries: Sequence[LogEntry]) -> list[Any]:
        self._node.clock_s += sum(float(entry.payload) for entry in entries)
        return super().apply_many(entries)

    def replay_s(self) -> float:
        return sum(map(float, self.rows[self.durable - 1 :]))


class Node:
    """Groups whose logs stay far below their bounds. They share `families` sets of files, which are flushed whole."""

    def __init__(self, groups: int, families: int | None = None) -> None:
        self.clock_s = 0.0
        self.host = FakeHost()
        self.host.known = list(range(groups))
        limits = DriverLimits(replay=POLICY)
        self.driver = Driver(self.host, send=lambda node, frame: None, limits=limits, apply_clock=lambda: self.clock_s)
        self.machines = [TimedMachine(self) for _ in range(groups)]
        self._families = families or groups
        for group, machine in enumerate(self.machines):
            self.driver.open_group(group, machine)
        self.driver.turn(0)

    def apply(self, group: int, seconds: float) -> list[Flush]:
        index = self.machines[group].index + 1
        self.host.polled.applies.append((group, index, 1, 0, flotta_native.APPLY_NORMAL, b"%f" % seconds))
        return self.driver.turn(0).flushes

    def finish(self, flush: Flush) -> list[Flush]:
        index = flush.run()
        for neighbour in self.machines[flush.group % self._families :: self._families]:
            if neighbour is not self.machines[flush.group]:
                neighbour.durable = neighbour.index
        self.driver.flushed(flush.group, index)
        return self.driver.turn(0).flushes

    def work(self, seconds: float, entry_s: float) -> None:
        """Apply entries to the groups in turn. Each flush ends at once."""
        for number in range(round(seconds / entry_s)):
            flushes = self.apply(number % len(self.machines), entry_s)
            while flushes:
                (flush,) = flushes
                flushes = self.finish(flush)

    def replay_s(self) -> float:
        return sum(machine.replay_s() for machine in self.machines)

    def flushes(self) -> int:
        return sum(machine.flushes for machine in self.machines)


@pytest.mark.parametrize(
    ("unflushed_s", "decision"),
    [
        ({}, ReplayDecision(None, 3.0)),
        ({1: 1.0, 2: 1.5}, ReplayDecision(None, 0.5)),
        ({1: 3.0}, ReplayDecision(None, 0.02)),
        ({1: 1.0, 2: 1.5, 3: 1.0}, ReplayDecision(2, 0.0)),
        (dict.fromkeys(range(400), 0.01), ReplayDecision(0, 0.02)),
    ],
)
def test_decisions(unflushed_s: dict[int, float], decision: ReplayDecision) -> None:
    assert decide(unflushed_s, POLICY) == decision


@pytest.mark.parametrize(("groups", "families", "flushes_max"), [(1, 1, 4), (3, 3, 8), (64, 64, 150), (600, 4, 12)])
def test_replay_of_all_groups_together_is_bounded(groups: int, families: int, flushes_max: int) -> None:
    node = Node(groups, families)
    for _ in range(4):
        node.work(3.0, entry_s=0.005)
        assert node.replay_s() <= POLICY.replay_s_max + POLICY.flush_s_min
    assert node.flushes() <= flushes_max


def test_hundreds_of_busy_groups_with_own_files_flush_at_a_bounded_rate() -> None:
    node = Node(400)
    node.work(12.0, entry_s=0.005)
    assert node.flushes() <= 12.0 / POLICY.flush_s_min
    assert node.replay_s() <= 0.6 * 400 * POLICY.flush_s_min


def test_quiet_group_is_not_flushed_with_a_busy_one() -> None:
    node = Node(2)
    assert node.apply(0, 0.5) == []
    (flush,) = node.apply(1, 2.75)
    assert flush.group == 1
    assert node.finish(flush) == []
    assert node.replay_s() == 0.5


def test_entries_applied_during_a_flush_get_the_next_one_without_further_writes() -> None:
    node = Node(2)
    (first,) = node.apply(0, 4.0)
    assert node.apply(0, 4.0) == node.apply(1, 5.0) == []
    (second,) = node.finish(first)
    (third,) = node.finish(second)
    assert (second.group, third.group) == (1, 0)
    assert node.finish(third) == []
    assert node.replay_s() == 0


def test_flush_for_the_log_counts_for_the_replay() -> None:
    node = Node(1)
    node.apply(0, 2.5)
    node.host.polled.compactions_wanted.append((0, 2))
    node.driver.turn(0)
    node.driver.checked([0], [FakeStatus(0, last_index=2)])
    (flush,) = node.driver.turn(0).flushes
    assert not flush.is_for_replay
    assert node.apply(0, 1.0) == []
    assert node.finish(flush) == []
    assert len(node.apply(0, 2.5)) == 1


def test_old_segment_is_released_if_a_flush_begins_during_the_check_of_its_log() -> None:
    node = Node(1)
    node.host.polled.compactions_wanted.append((0, 2))
    (flush,) = node.apply(0, 4.0)
    status = FakeStatus(0, last_index=2)
    node.driver.checked([0], [status])
    assert node.finish(flush) == []
    node.driver.checked([0], [status])
    assert [index for _, index, _ in node.host.called("compact")] == [2]


def test_removed_group_is_not_flushed() -> None:
    node = Node(2)
    node.apply(0, 2.5)
    node.driver.remove_group(0, lambda: None)
    assert node.apply(1, 1.0) == []
    assert [flush.group for flush in node.apply(1, 2.5)] == [1]
