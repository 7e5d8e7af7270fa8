"""The log of an embedded database: the rounds that a program's commands produced, and the resulting rows.

What a round holds is decided before it is logged, so a release has to know one command, `database.round@1`, and every
node must derive the same rows from it.
"""

from __future__ import annotations

from collections.abc import Sequence
from random import Random
from typing import Any

from flotta_consensus.api import EntryKind, LogEntry, Members
from flotta_embedded import CommandTxn, Registry
from flotta_embedded.database.commands.built_in_commands import built_in
from flotta_embedded.database.commands.registered_commands import RegisteredCommands
from flotta_embedded.database.layout import HEAD, DatabaseHead
from flotta_embedded.database.request_fingerprints import NO_FINGERPRINT
from flotta_embedded.database.request_ids import new_request_id
from flotta_embedded.database.round_applier import RoundApplier
from flotta_embedded.database.rounds import CommandCall, CommandResult, RoundState, Runner
from flotta_embedded.testing import SimEngine
from flotta_replica.machine import Machine
from flotta_replica.state_reads import StateReads

from tests.harness.manual_clock import ManualClock
from tests.releases.recording.release_coordinators import CoordinatorLog, Mark
from tests.releases.recording.release_log import digest_of_rows

SUFFIX = ".database.xz"
SPACE = "database"
ROUNDS = 300
MARK_EVERY = 30
KEYS = [b"key-%d" % number for number in range(50)]

registry = Registry()


@registry.command("store")
def store(txn: CommandTxn, table: str, key: bytes, value: bytes) -> int:
    (txn.table(table) if table else txn).put(key, value)
    return len(value)


@registry.command("forget")
def forget(txn: CommandTxn, table: str, low: bytes, high: bytes) -> None:
    (txn.table(table) if table else txn).clear(low, high)


class Database:
    """A replica without Raft. Its rows are in memory, and end with it."""

    def __init__(self) -> None:
        self._engine = SimEngine()
        self.machine = Machine.create(self._engine, SPACE, RoundApplier().registry(), members=Members((1,)))

    @property
    def index(self) -> int:
        """Of the last entry applied; the first of the log has 2."""
        return self.machine.applied_index()

    def apply(self, payloads: Sequence[bytes]) -> None:
        first = self.index + 1
        self.machine.apply_many(
            [LogEntry(index, 1, EntryKind.NORMAL, payload) for index, payload in enumerate(payloads, first)]
        )

    def restart(self) -> None:
        """Restart from the rows: what it had in memory is gone."""
        self.machine.flush()()
        self._engine.close()
        self._engine.crash()
        self.machine = Machine.open(self._engine, SPACE, RoundApplier().registry())

    def digest(self) -> dict[str, list[Any]]:
        view = self.machine.freeze()
        try:
            return digest_of_rows(view.scan(b"", None))
        finally:
            view.close()


def _asked(random: Random, functions: RegisteredCommands, now_ms: int, number: int) -> CommandCall:
    table = random.choice(("", "", "orders"))
    low, high = sorted(random.sample(KEYS, 2))
    name, arguments = random.choice(
        (
            *[("store", (table, random.choice(KEYS), random.randbytes(random.randrange(40))))] * 6,
            ("db.remove", (table, low)),
            ("forget", (table, low, high)),
            ("db.many", ([["store", "", key, b"together"] for key in (low, high)],)),
            ("db.keep_history", (random.choice((1_000, 20_000)),)),
            ("db.upkeep", (b"",)),
            ("db.add_member", (f"node-{number}", f"host-{number}:1")),
        )
    )
    function = functions.find(name, arguments)
    assert not isinstance(function, str), function
    return CommandCall(function, arguments, new_request_id(now_ms, b"recorded", number), True, NO_FINGERPRINT)


def record_database() -> CoordinatorLog:
    random, database, functions = Random(17), Database(), RegisteredCommands(built_in, registry)
    runner, now_ms, number = Runner(functions, 60_000, ManualClock()), 1_000_000, 0
    entries: list[bytes] = []
    marks: list[Mark] = []
    for count in range(1, ROUNDS + 1):
        now_ms += random.choice((0, 5, 900, 60_000))
        reads = StateReads(database.machine)
        head = DatabaseHead.decode(database.machine.kept_row(HEAD))
        state = RoundState(1 + count // 100, count, reads, head, None, now_ms)
        calls = [_asked(random, functions, now_ms, number + at) for at in range(random.choice((1, 1, 3, 20)))]
        number += len(calls)
        runner.run(state, calls, list[CommandResult]())
        reads.close()
        if state.has_written:
            payload = state.entry()
            payloads = [payload, payload] if random.random() < 0.1 else [payload]  # the second one does nothing
            database.apply(payloads)
            entries += payloads
        if count % MARK_EVERY == 0:
            marks.append(Mark(database.index, database.digest()))
    runner.close()
    return CoordinatorLog(entries, marks)
