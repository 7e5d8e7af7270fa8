"""The invariants of roster changes, checked whenever a coordinator applies entries."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from flotta_consensus.api import LogEntry, Members, node_of
from flotta_coordinator.core.state import ClusterState
from flotta_sim.checkers import SafetyViolation
from flotta_sim.world import World


class RosterChecks:
    """`state` and `members` are the newest that any coordinator has applied."""

    def __init__(self, world: World) -> None:
        self.state = ClusterState()
        self.members = Members()
        self.index = 0
        self.is_repairing = False  # a replacement or a recovery changes the voters one at a time
        self.on_switch: Callable[[], None] = lambda: None
        self.missed_service = False  # a switch was applied by a leader that had not heard from the service
        self._world = world
        self._applied_versions: dict[int, int] = {}  # by number: the newest roster that its state ever had
        self._began_term = 0

    def is_given_up(self, node_num: int) -> bool:
        return node_num in self.state.recoveries.replaced

    def saw_state(self, node_num: int, state: ClusterState) -> None:
        self._applied_versions[node_num] = max(state.recoveries.roster.version, self._applied_versions.get(node_num, 0))

    def applied(self, number: int, group: int, entries: Sequence[LogEntry]) -> None:
        node = self._world.nodes[number]
        if node.parts is None:
            return
        state = node.state()
        version = state.recoveries.roster.version
        self.saw_state(node.node_num, state)
        new = [entry for entry in entries if entry.index > self.index]
        if not new:
            return
        if version != self.state.recoveries.roster.version:
            self._began_term = new[-1].term
            node.note(f"roster {state.recoveries.roster}")
        self.state = state
        self.index = new[-1].index
        for entry in new:
            if entry.members and not self.is_repairing:
                self._check_voters(entry.members, entry.term)
                self.members = entry.members
        self.members = node.parts.machine.members()
        voting = map(node_of, (*self.members.voters, *self.members.outgoing))
        if not self.is_repairing and any(map(self.is_given_up, voting)):
            raise SafetyViolation(f"a directory that was given up votes: {self.members}, {state.recoveries}")
        if self.members.outgoing:
            session = node.parts.leadership.session
            self.missed_service |= session is None or not session.gateways.running(node.now_ms)
            self.on_switch()

    def _check_voters(self, members: Members, term: int) -> None:
        before = set(self.members.voters)
        after = set(members.voters)
        if before == after:
            return
        roster = self.state.recoveries.roster
        if len(after) != len(roster.target):
            raise SafetyViolation(f"{len(after)} coordinators vote, but the target has {len(roster.target)}")
        for node_num in map(node_of, after):
            if self._applied_versions.get(node_num, 0) < roster.version:
                raise SafetyViolation(f"the voters changed before number {node_num} had caught up")
        count = self._world.transcript.count
        count("grown", len(after) > len(before))
        count("shrunk", len(after) < len(before))
        count("swapped", len(after) == len(before))
        count("resumed", term != self._began_term)
