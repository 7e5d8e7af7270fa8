"""The commands that replicas know, by name and version.

An *ordinary* command (`command`) is a function that gets a transaction. Only the leader runs it, and logs what it
wrote. Log entries name the other commands (`vector`, `bulk`), and every replica runs them.

A released `name@version` never changes. To change what a command does, register the next version beside it.

Invariant: the writes and results of all handlers and hooks except ordinary commands depend only on the state, the
arguments, and the entry's index and time: never on a clock, a random number, the environment, the order of a set or
`hash()`.
"""

from __future__ import annotations

import inspect
import struct
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from types import FunctionType
from typing import Any, TypeVar

from flotta_consensus.api import Members

from flotta_replica.api import BulkHandler, Overlay, VectorHandler
from flotta_replica.codec import encode_command, wire_name

MembersHook = Callable[[Overlay, int, Members, Members], None]
"""(overlay, index, before, after): called while a change of the group's members is applied."""

TermHook = Callable[[Overlay, int], None]
"""(overlay, revision): called while the first entry of a Raft term, which has this revision, is applied."""

RAISE_REVISIONS = "flotta.revisions"
"""A command in every registry: it adds its argument to all later revisions."""
RAISE_WIRE = wire_name(RAISE_REVISIONS, 1)

_GAP = struct.Struct(">Q")

F = TypeVar("F", bound=Callable[..., Any])
T = TypeVar("T")

TIME_COMMAND = "flotta.time"
"""A command in every registry: it only moves group time to the entry's stamp."""


def raise_revisions(gap: int) -> bytes:
    """The payload that makes every later revision higher by `gap`."""
    return encode_command(RAISE_REVISIONS, 1, 0, _GAP.pack(gap))


class Registry:
    """Commands by their names. Register all commands before you open anything with the registry; only an embedded
    database also takes later ones."""

    def __init__(self, *, spares_lost_rows: bool = False) -> None:
        """Create a registry with only the built-in commands.

        `spares_lost_rows`: if a row cannot be read and no other replica has it, commands treat it as absent.
        Otherwise the machine stops there.
        """
        self.spares_lost_rows = spares_lost_rows
        self.handlers: dict[bytes, VectorHandler] = {}
        self._functions: dict[str, Callable[..., Any]] = {}
        self._quick: set[str] = set()
        self.changes = 0
        """The number of ordinary commands registered so far."""
        self.members_hooks: list[MembersHook] = []
        self.term_hooks: list[TermHook] = []
        self.kept_rows: list[bytes] = []
        self.bulk_handler: BulkHandler | None = None
        self.bulk_wires: frozenset[bytes] = frozenset()
        self.vector(TIME_COMMAND)(lambda overlay, commands: [command.now_ms for command in commands])
        self.vector(RAISE_REVISIONS)(lambda overlay, commands: [_GAP.unpack(command.args)[0] for command in commands])

    def command(self, name: str, *, version: int = 1, quick: bool = False) -> Callable[[F], F]:
        """Register a function as a command: `@registry.command("sell")` before `def sell(txn, *arguments)`.

        Each call is one transaction. The function may run several times for one call, and the changes of one run count.
        Arguments and results are None, bool, int, str, bytes, and lists and dicts of them; in an embedded database also
        float. If the function raises an error, its changes are undone, and the caller gets an error.

        Two functions cannot have the same name and version. The exception is top-level code that runs again, such as a
        notebook's cell: its new function replaces the old one.

        An embedded database runs `quick` commands in its event loop, so that a single call is answered sooner. Such a
        command must take well under a millisecond, and never wait for anything.
        """

        def register(handler: F) -> F:
            kinds = (inspect.iscoroutinefunction, inspect.isgeneratorfunction, inspect.isasyncgenfunction)
            if any(is_such(handler) for is_such in kinds):
                raise TypeError(f"command {name} must be an ordinary function, without `async` and `yield`")
            wire = wire_name(name, version)
            full = wire.decode()
            check_args(full, handler)
            before = self._functions.get(full)
            if wire in self.handlers or (before is not None and not _is_again(handler, before)):
                raise ValueError(f"command {full} is registered twice")
            self._functions[full] = handler
            self._quick.discard(full)
            if quick:
                self._quick.add(full)
            self.changes += 1
            return handler

        return register

    def vector(self, name: str, *, version: int = 1) -> Callable[[VectorHandler], VectorHandler]:
        """Register `handler(overlay, commands) -> results`, which gets consecutive entries of one command at once, with
        their arguments as bytes. The resulting state must not depend on how many entries it gets at a time."""

        def register(handler: VectorHandler) -> VectorHandler:
            wire = wire_name(name, version)
            if wire in self.handlers or wire in self.bulk_wires:
                raise ValueError(f"command {wire.decode()} is registered twice")
            self.handlers[wire] = handler
            return handler

        return register

    def bulk(self, handler: BulkHandler, commands: Iterable[tuple[str, int]]) -> None:
        """Register the one handler that applies a mix of `commands` at once; see `api.BulkHandler`. They are given by
        name and version."""
        wires = frozenset(wire_name(name, version) for name, version in commands)
        if self.bulk_handler is not None or not wires.isdisjoint(self.handlers):
            raise ValueError("a registry has one bulk handler, and its commands have no other")
        self.bulk_handler = handler
        self.bulk_wires = wires

    def on_members(self, hook: MembersHook) -> MembersHook:
        """Register a hook for changes of the group's members. It runs in the batch that applies the change."""
        self.members_hooks.append(hook)
        return hook

    def on_term(self, hook: TermHook) -> TermHook:
        """Register a hook for the start of each Raft term. It runs in the batch that applies the term's first entry."""
        self.term_hooks.append(hook)
        return hook

    def keep_row(self, key: bytes) -> None:
        """Every machine holds this row in memory. For a small row that nearly every command reads."""
        self.kept_rows.append(key)

    def names(self) -> list[str]:
        """Every command as `name@version`, sorted. The registry's own, such as `flotta.time@1`, are included."""
        return sorted([*self._functions, *(wire.decode() for wire in (*self.handlers, *self.bulk_wires))])

    def functions(self) -> Mapping[str, Callable[..., Any]]:
        """The functions of all ordinary commands, by `name@version`."""
        return self._functions

    def is_quick(self, name: str) -> bool:
        """Whether the ordinary command `name`, written as `name@version`, was registered as `quick`."""
        return name in self._quick


def check_args(name: str, handler: Callable[..., Any]) -> Callable[[Sequence[Any]], str | None]:
    """A function that returns what is wrong with the number of arguments, or None. The transaction does not count.
    TypeError if the handler cannot be a command."""
    parameters = list(inspect.signature(handler).parameters.values())
    if not parameters:
        raise TypeError(f"command {name} must take a transaction as its first parameter")
    least = most = 0
    for parameter in parameters[1:]:
        if parameter.kind is inspect.Parameter.VAR_POSITIONAL:
            most = sys.maxsize
        elif parameter.kind in (inspect.Parameter.POSITIONAL_ONLY, inspect.Parameter.POSITIONAL_OR_KEYWORD):
            most += 1
            least += parameter.default is inspect.Parameter.empty
        else:
            raise TypeError(f"command {name} cannot take {parameter}: arguments are positional")
    wanted = str(least) if least == most else f"{least} to {'any number' if most >= sys.maxsize else most}"

    def check(args: Sequence[Any]) -> str | None:
        return None if least <= len(args) <= most else f"{name} takes {wanted} arguments, not {len(args)}"

    return check


def by_short_name(functions: Mapping[str, T]) -> dict[str, T]:
    """The same functions by `name@version`, and the newest version of each by `name` as well."""
    ordered = sorted(functions, key=lambda name: int(name.rpartition("@")[2]))
    return {**functions, **{name.rpartition("@")[0]: functions[name] for name in ordered}}


def _is_again(handler: Callable[..., Any], before: Callable[..., Any] | None) -> bool:
    """Whether top-level code has defined the function again."""
    if not isinstance(handler, FunctionType) or not isinstance(before, FunctionType):
        return False
    is_same = handler.__globals__ is before.__globals__ and handler.__qualname__ == before.__qualname__
    return is_same and "<locals>" not in handler.__qualname__
