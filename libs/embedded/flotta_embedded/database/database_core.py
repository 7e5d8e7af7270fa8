"""The parts of a database that run on an event loop over a replicated group, in production or in a simulation."""

from __future__ import annotations

import asyncio
import secrets
from collections import deque
from collections.abc import Callable, Coroutine
from typing import Any, Final

from flotta_consensus.api import ReadReady
from flotta_consensus.groups import Groups
from flotta_replica.machine import Machine
from flotta_replica.node.forwarding import Forwarder
from flotta_replica.node.group import Role
from flotta_runtime.clock import Clock

from flotta_embedded.database.applied_revision import AppliedRevision
from flotta_embedded.database.commands.command_client import CommandClient
from flotta_embedded.database.commands.command_queue import CommandQueue, Offload
from flotta_embedded.database.commands.registered_commands import RegisteredCommands
from flotta_embedded.database.epochs import SALT_BYTES
from flotta_embedded.database.layout import (
    HISTORY,
    HISTORY_END,
    HISTORY_EXTENT,
    OUTCOMES,
    OUTCOMES_END,
    HistoryExtent,
    outcomes_before,
)
from flotta_embedded.database.request_ids import NAMED, WINDOW_MS
from flotta_embedded.database.round_applier import RoundApplier
from flotta_embedded.database.rounds import AT_ONCE_S, Runner
from flotta_embedded.database.snapshots import Consistency, OpenSnapshots, Snapshot
from flotta_embedded.database.watches import HistoryReader, KeepHistory
from flotta_embedded.errors import CommandError, DatabaseError, Unavailable

FREEZE_TRIES: Final = 5
UPKEEP_S: Final = 10.0
UPKEEP_MS: Final = 10_000
LATE_MS: Final = 60_000  # outcomes alone wait so much longer for an upkeep, so that it deletes many


class AgeTracker:
    """Determines what is at least `window_ms` old by a monotonic clock. Stored times are group time, which jumps when
    the clocks are set. The promise to keep outcomes for ten minutes must not end early because of that. So this class
    remembers which group time belongs to which time of the steady clock."""

    def __init__(self, window_ms: int) -> None:
        self._window_ms = window_ms
        self._looks: deque[tuple[int, int]] = deque()

    def old_ms(self, group_ms: int, elapsed_ms: int) -> int:
        """Everything from before the returned group time is old; 0 means that it is not known yet. Call it
        regularly."""
        self._looks.append((elapsed_ms, group_ms))
        while len(self._looks) > 1 and self._looks[1][0] <= elapsed_ms - self._window_ms:
            self._looks.popleft()
        looked_ms, then_ms = self._looks[0]
        return then_ms if looked_ms <= elapsed_ms - self._window_ms else 0


class DatabaseCore:
    """The parts of an embedded database that run on its event loop.

    The owner runs the `tasks`. `origin` makes request ids unique; see `CommandClient`. For `at_once_s` see
    `Runner`, and for `level` see `CommandQueue`.
    """

    def __init__(
        self,
        node_id: str,
        group: int,
        groups: Groups,
        machine: Machine,
        applier: RoundApplier,
        role: Role,
        commands: RegisteredCommands,
        offload: Offload,
        clock: Clock,
        forwarder: Forwarder,
        limit_ms: int,
        level: Callable[[], int],
        origin: bytes = b"",
        at_once_s: float = AT_ONCE_S,
    ) -> None:
        self.node_id = node_id
        self.groups = groups
        self.machine = machine
        self.applier = applier
        self.role = role
        self.commands = commands
        self.applied = AppliedRevision(machine)
        runner = Runner(commands, limit_ms, clock, at_once_s)
        origin = origin or secrets.token_bytes(8)
        salt = int.from_bytes(origin[:SALT_BYTES])
        self.queue = CommandQueue(groups, group, machine, role, runner, offload, clock, limit_ms, salt, level)
        self.client = CommandClient(groups, role, commands, self.queue, self.applied, forwarder, origin)
        self._group = group
        self._clock = clock
        self._cursor = b""
        self.snapshots = OpenSnapshots()

    def tasks(self) -> dict[str, Callable[[], Coroutine[Any, Any, None]]]:
        return {"commands": self.queue.run, "forwarding": self.client.run, "upkeep": self._upkeep}

    @property
    def is_alone(self) -> bool:
        """Whether this node is the only member, so that every write was acknowledged here. Callable from any thread.

        A new member is a learner first, and votes only after the leader has applied that change."""
        members = self.machine.members()
        return len(members.voters) == 1 and not members.learners and not members.outgoing and self.role.is_leader

    async def snapshot(self, consistency: Consistency, after: int, timeout_ms: int) -> Snapshot:
        self.client.home.check()
        _check_revision(after)
        if consistency not in ("session", "linearizable", "stale"):
            raise ValueError(f"consistency {consistency!r} is not one of session, linearizable or stale")
        if consistency == "linearizable" and not self.is_alone:
            until_ms = self.groups.now_ms() + timeout_ms
            barrier = await self.groups.read_barrier(self._group, timeout_ms)
            if not isinstance(barrier, ReadReady):
                raise Unavailable(
                    "no leader could confirm in time that this node's state is current; "
                    'read("session") needs no leader, but may miss the writes of other nodes'
                )
            timeout_ms = until_ms - self.groups.now_ms()
        await self._catch_up(0 if consistency == "stale" else self.applied.required, after, timeout_ms)
        return self.snapshot_now()

    async def _catch_up(self, serial: int, revision: int, timeout_ms: int) -> None:
        """Wait until this node has both. A revision may belong to an epoch that the node does not know yet."""
        applied = self.applied
        until_ms = self.groups.now_ms() + timeout_ms
        while applied.serial < serial or applied.revision < revision:
            if not await applied.wait_for(max(serial, applied.serial + 1), until_ms - self.groups.now_ms()):
                missing = f"revision {revision}" if applied.revision < revision else "a write of this process"
                raise Unavailable(f"{missing} did not arrive in time; this node is at revision {applied.revision}")

    def snapshot_now(self) -> Snapshot:
        """The state as it is here. Callable from any thread."""
        for left in range(FREEZE_TRIES, 0, -1):
            try:
                view = self.machine.freeze()
                self.snapshots.add(view)
                return Snapshot(view)
            except KeyError:  # a snapshot has just replaced the whole state
                if left == 1:
                    raise
        raise AssertionError("unreachable")

    def history(self, table: str, prefix: bytes, after: int | None, keep: KeepHistory) -> HistoryReader:
        if after is not None:
            _check_revision(after)
        return HistoryReader(self.machine, self.applied, keep, self.groups.now_ms, table, prefix, after)

    async def _upkeep(self) -> None:
        ages = AgeTracker(WINDOW_MS)
        while True:
            await asyncio.sleep(UPKEEP_S)
            old_ms = ages.old_ms(self.machine.group_time_ms(), self._clock.elapsed_ms())
            if not self.role.is_leader or not self._is_due(old_ms):
                continue
            try:
                self._cursor = await self.client.command("db.upkeep", (self._cursor, old_ms), UPKEEP_MS)
            except (CommandError, DatabaseError):
                continue  # the next round of upkeep tries again

    def _is_due(self, old_ms: int) -> bool:
        """Whether there are outcomes or history that may be old. `old_ms` is for outcomes alone. Group time decides how
        old history is, so history may end early when the clocks are set ahead."""
        view = self.machine.view()
        now_ms = self.queue.now_ms()
        if any(view.scan(*outcomes_before(old_ms - LATE_MS), limit=1)):
            return True
        if any(view.scan(OUTCOMES + NAMED, OUTCOMES_END, limit=1)):
            return True
        kept = HistoryExtent.decode(self.machine.kept_row(HISTORY_EXTENT))
        return kept.until_ms > now_ms or any(view.scan(HISTORY, HISTORY_END, limit=1))


def _check_revision(after: object) -> None:
    if not isinstance(after, int):
        raise TypeError(f"after must be a revision, which is an int, not {type(after).__name__}")
