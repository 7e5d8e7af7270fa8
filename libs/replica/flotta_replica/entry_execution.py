"""Runs log entries with their vector handlers, and collects what these write. The machine stores it later."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from flotta_consensus.api import EntryKind, LogEntry, Members

from flotta_replica.api import Command, Row, View
from flotta_replica.codec import FORMAT_COMMAND, HEAD, NAME_AT
from flotta_replica.errors import MachineError, UnknownCommandError
from flotta_replica.machine_header import Header
from flotta_replica.overlay import Layer
from flotta_replica.registry import RAISE_WIRE, Registry

_NORMAL = EntryKind.NORMAL
_CONF = EntryKind.CONF


class Execution(NamedTuple):
    """The outcome of some entries: their writes, one result for each, and the machine's header after them."""

    overlay: Layer
    results: list[Any]
    header: Header


class PreparedWrite(NamedTuple):
    """The writes of an `Execution`, ready for the engine. `write` stores them."""

    puts: Sequence[Row]
    deletes: Sequence[bytes]
    kept: Mapping[bytes, bytes | None]  # the rows among them that the machine keeps in memory
    write: Callable[[], None]


class PreparedEntry(NamedTuple):
    """One entry that was executed before it was committed, over the state that `header` belongs to. The leader of an
    embedded database does so with most entries while the log makes them durable, if no earlier entry is open. When the
    entry is committed, only the write is left, and the caller gets the answer sooner."""

    payload: bytes
    header: Header
    execution: Execution
    prepared: PreparedWrite

    def matches(self, entries: Sequence[LogEntry], header: Header) -> bool:
        """Whether `entries` are this one entry, and the state is still the same: each write makes a new header."""
        after = self.execution.header
        return (
            header is self.header
            and len(entries) == 1
            and (entries[0].index, entries[0].term) == (after.index, after.term)
            and entries[0].kind is _NORMAL
            and entries[0].payload == self.payload
        )


class EntryExecutor:
    """Runs entries by the commands of a registry. `machine` is the name for error messages."""

    def __init__(self, machine: str, registry: Registry) -> None:
        self._machine = machine
        self._registry = registry
        self._handlers = registry.handlers

    def execute(
        self, view: View, kept: Mapping[bytes, bytes | None], header: Header, entries: Sequence[LogEntry]
    ) -> Execution:
        """Run entries that follow the state `view`. Entries of one command in a row go to its handler together."""
        overlay = Layer(view, kept)
        results: list[Any] = []
        index = header.index
        now_ms = header.group_time_ms
        base = header.revision_base
        members = header.members
        run_wire = b""
        run: list[Command] = []
        term = header.term
        for entry in entries:
            index += 1
            if entry.index != index:
                raise MachineError(f"machine {self._machine}: entry {entry.index} came where {index} is next")
            if entry.kind is _NORMAL:
                payload = entry.payload
                if len(payload) < NAME_AT:
                    raise MachineError(f"machine {self._machine}: entry {index} is not a command")
                command_format, stamp_ms, name_bytes = HEAD.unpack_from(payload)
                if command_format != FORMAT_COMMAND:
                    raise MachineError(f"machine {self._machine}: entry {index} is not a command")
                args_at = NAME_AT + name_bytes
                wire = payload[NAME_AT:args_at]
                if stamp_ms > now_ms:
                    now_ms = stamp_ms
                if wire != run_wire:
                    base += self._run(run_wire, overlay, run, results)
                    run_wire = wire
                    run = []
                run.append(Command(index, base + index, now_ms, payload[args_at:]))
            else:
                base += self._run(run_wire, overlay, run, results)
                run = []
                # A term begins with an empty entry, or with the new members after an unsafe recovery.
                if entry.term != term:
                    term = entry.term
                    self._begin_term(overlay, base + index)
                if entry.kind is _CONF:
                    members = self._change_members(overlay, entry, members)
                results.append(None)
        base += self._run(run_wire, overlay, run, results)
        return Execution(overlay, results, Header(index, entries[-1].term, now_ms, base, members))

    def _run(self, wire: bytes, overlay: Layer, run: list[Command], results: list[Any]) -> int:
        """Run commands of one name. Returns how much the revision base grows after them."""
        if not run:
            return 0
        handler = self._handlers.get(wire)
        if handler is None:
            raise UnknownCommandError(
                f"machine {self._machine}: entry {run[0].index} calls {wire.decode(errors='replace')}, which this "
                "release does not have. The machine stops before this entry; start a release that has the command"
            )
        answered = handler(overlay, run)
        if len(answered) != len(run):
            raise MachineError(f"{wire.decode()} gave {len(answered)} results for {len(run)} commands")
        results += answered
        return sum(answered) if wire == RAISE_WIRE else 0

    def _begin_term(self, overlay: Layer, revision: int) -> None:
        for hook in self._registry.term_hooks:
            hook(overlay, revision)

    def _change_members(self, overlay: Layer, entry: LogEntry, before: Members) -> Members:
        after = entry.members
        if after is None:
            raise MachineError(f"machine {self._machine}: membership entry {entry.index} has no members")
        for hook in self._registry.members_hooks:
            hook(overlay, entry.index, before, after)
        return after
