"""Observes the replicas of a simulation. All state machines of a group report to one observer what they apply.

So the observer notices what no process could: a second leader of a term, or another entry or state at the same index.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from typing import Any

from flotta_consensus.api import LogEntry, Members, SnapshotSink, SnapshotSource, StateMachine

from flotta_sim.checkers import CommittedLog, ElectionSafety, LogMatching, Promises, StateEquality
from flotta_sim.clock import Scheduler


def members_bytes(members: Members) -> bytes:
    """A configuration as the payload of its log entry."""
    return json.dumps([sorted(members.voters), sorted(members.learners), sorted(members.outgoing)]).encode()


def members_of_bytes(data: bytes) -> Members:
    voters, learners, outgoing = json.loads(data)
    return Members(tuple(voters), tuple(learners), tuple(outgoing))


class InvariantChecker:
    """Holds the checkers of all groups. State machines call `applying` and `applied`. `state_index` is the last index
    that the machine has applied by then: in `applying` without the entries, in `applied` with them. The nodes and the
    simulation call the checkers of elections, promises and logs themselves."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self.elections = ElectionSafety()
        self.logs = LogMatching()
        self.states = StateEquality()
        self.promises = Promises()
        self.committed: dict[int, CommittedLog] = {}
        self.on_applied: Callable[[int, int, Sequence[LogEntry]], None] | None = None

    def log(self, group: int) -> CommittedLog:
        return self.committed.setdefault(group, CommittedLog(group))

    def applying(self, node: int, group: int, state_index: int, entries: Sequence[LogEntry]) -> None:
        flat = [
            (entry.index, entry.term, int(entry.kind), members_bytes(entry.members) if entry.members else entry.payload)
            for entry in entries
        ]
        self.log(group).saw_applied(node, self._scheduler.now_us, state_index, flat)

    def applied(
        self, node: int, group: int, state_index: int, entries: Sequence[LogEntry], digest: bytes | None
    ) -> None:
        if digest is not None:
            self.states.saw_state(node, group, state_index, digest)
        if self.on_applied is not None:
            self.on_applied(node, group, entries)


class ObservedMachine:
    """A `StateMachine` around another one, which reports to the observer. `digest` returns a short digest of the whole
    state."""

    def __init__(
        self, node: int, group: int, inner: StateMachine, observer: InvariantChecker, digest: Callable[[], bytes]
    ) -> None:
        self.node = node
        self.group = group
        self.inner = inner
        self._observer = observer
        self._digest = digest

    def applied_index(self) -> int:
        return self.inner.applied_index()

    def durable_index(self) -> int:
        return self.inner.durable_index()

    def members(self) -> Members:
        return self.inner.members()

    def apply_many(self, entries: Sequence[LogEntry]) -> Sequence[Any]:
        self._observer.applying(self.node, self.group, self.inner.applied_index(), entries)
        results = self.inner.apply_many(entries)
        self.report(entries)
        return results

    def report(self, entries: Sequence[LogEntry] = ()) -> None:
        """Show the present state to the observer: after a batch or a restart."""
        index = self.inner.applied_index()
        self._observer.applied(self.node, self.group, index, entries, self._digest() if index else None)

    def flush(self) -> Callable[[], int]:
        return self.inner.flush()

    def snapshot(self) -> SnapshotSource:
        return self.inner.snapshot()

    def restore(self, size_bytes: int = 0) -> SnapshotSink:
        return self.inner.restore(size_bytes)

    def destroy(self) -> None:
        self.inner.destroy()
