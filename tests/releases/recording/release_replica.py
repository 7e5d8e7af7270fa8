"""One replica of a shard, without Raft: a state machine over RocksDB or over the simulated engine.

Recording and replay use a release's code only through this module, except for value encoding (`codec`). A release that
renames that code changes only this module.
"""

from __future__ import annotations

import enum
from collections.abc import Iterator, Sequence
from dataclasses import fields, is_dataclass
from pathlib import Path
from typing import Any, NamedTuple

from flotta_consensus.api import EntryKind, LogEntry, Members
from flotta_embedded.testing import SimEngine
from flotta_replica.engine.rocks_engine import RocksEngine
from flotta_replica.machine import Machine
from flotta_storage.command_registry import new_registry
from google.protobuf.message import Message

from tests.harness.storage.machine_names import machines

NAME = "shard"
CHUNK_BYTES = 64 << 10
LATER_FIELDS = ("violation", "vote")  # of results; earlier recordings lack them, so they count only when set

Row = tuple[bytes, bytes]
Voters = tuple[tuple[int, ...], tuple[int, ...], tuple[int, ...]]
"""Voters, learners, and the voters of before while a joint change runs."""


class Logged(NamedTuple):
    """A log entry without its index. With neither `payload` nor `members` it is a new leader's first one."""

    term: int
    payload: bytes = b""
    members: Voters | None = None


class Start(NamedTuple):
    """What a shard's first replicas begin with, at index 1."""

    voters: tuple[int, ...]
    revision_base: int
    group_time_ms: int
    rows: Sequence[Row]


class Snapshot(NamedTuple):
    """What a leader sends to a replica that lacks entries."""

    applied: int
    term: int
    members: Voters
    stream: bytes


def command_names() -> set[str]:
    """Every command that a shard's log may call, as `name@version`."""
    return set(new_registry().names())


class Replica:
    """With a folder over RocksDB, without one in memory."""

    def __init__(self, start: Start | None, folder: Path | None = None) -> None:
        """Without a start it is empty, and takes a snapshot first."""
        self._folder = folder
        self._engine: RocksEngine | SimEngine = SimEngine() if folder is None else RocksEngine(folder)
        if start is None:
            self._machine = Machine.create_empty(self._engine, NAME, new_registry())
            return
        self._machine = Machine.create(
            self._engine,
            NAME,
            new_registry(),
            members=Members(start.voters),
            revision_base=start.revision_base,
            rows=start.rows,
            group_time_ms=start.group_time_ms,
        )

    @property
    def index(self) -> int:
        return self._machine.applied_index()

    @property
    def revision(self) -> int:
        return self._machine.revision(self.index)

    @property
    def group_time_ms(self) -> int:
        return self._machine.group_time_ms()

    def apply(self, entries: Sequence[Logged]) -> list[Any]:
        """One batch, the next ones of the log; what each of them came to, in plain values."""
        batch = [_entry(index, logged) for index, logged in enumerate(entries, self.index + 1)]
        return [plain(result) for result in self._machine.apply_many(batch)]

    def get(self, key: bytes) -> bytes | None:
        return self._machine.view().get(key)

    def rows(self, low: bytes = b"", high: bytes | None = None) -> Iterator[Row]:
        """As they are stored, whatever the machine knows of them; its own rows too."""
        view = self._machine.freeze()
        try:
            yield from view.scan(low, high)
        finally:
            view.close()

    def flush(self) -> None:
        self._machine.flush()()

    def reopen(self) -> None:
        """End, and begin again with what the disk has: what was applied since the last flush may have to come again."""
        self._engine.close()
        if isinstance(self._engine, SimEngine):
            self._engine.crash()
        elif self._folder is not None:
            self._engine = RocksEngine(self._folder)
        self._machine = Machine.open(self._engine, NAME, new_registry())

    def snapshot(self) -> Snapshot:
        members = self._machine.members()
        source = self._machine.snapshot()
        try:
            stream = b"".join(source.chunks(CHUNK_BYTES))
        finally:
            source.close()
        voters = (members.voters, members.learners, members.outgoing)
        return Snapshot(self.index, self._machine.applied_term(), voters, stream)

    def restore(self, snapshot: Snapshot) -> None:
        """Take that state in place of its own."""
        sink = self._machine.restore()
        for at in range(0, len(snapshot.stream), CHUNK_BYTES):
            sink.write(snapshot.stream[at : at + CHUNK_BYTES])
        sink.commit(snapshot.applied, snapshot.term, Members(*snapshot.members))

    def close(self) -> None:
        self._engine.close()


def _entry(index: int, logged: Logged) -> LogEntry:
    if logged.members is not None:
        return LogEntry(index, logged.term, EntryKind.CONF, b"", Members(*logged.members))
    kind = EntryKind.NORMAL if logged.payload else EntryKind.EMPTY
    return LogEntry(index, logged.term, kind, logged.payload)


def plain(result: Any) -> Any:
    """A command's result without the names of its types and fields."""
    if isinstance(result, Message):
        return result.SerializeToString(deterministic=True)
    if is_dataclass(result):
        values = {field.name: getattr(result, field.name) for field in fields(result)}
        return [plain(value) for name, value in values.items() if value or name not in LATER_FIELDS]
    if isinstance(result, list | tuple):
        return [plain(item) for item in result]
    return int(result) if isinstance(result, enum.IntEnum) else result


class Stored(NamedTuple):
    """A replica as a storage node left it when it ended."""

    group: str
    group_time_ms: int
    rows: list[Row]


def stored_replicas(data_dir: Path) -> Iterator[Stored]:
    engine = RocksEngine(data_dir / "rocks")
    try:
        for group in machines(engine):
            machine = Machine.open(engine, group, new_registry())
            yield Stored(group, machine.group_time_ms(), list(machine.view().scan(b"", None)))
    finally:
        engine.close()
