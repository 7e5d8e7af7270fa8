"""Removes the handlers and hooks of an application that a test process has set up again, as by calling its factory.

A worker allows one handler for each queue. So a second one marks a new setup, and the registrations around it that
repeat those around the first one replace them. The function's name alone would not do: a loop may register several.
"""

from __future__ import annotations

import inspect
from collections.abc import Iterator, Sequence
from typing import TypeVar

from flotta._core.queues.handlers import REGISTERED, JobHandler
from flotta._core.registrations import Registration
from flotta._hooks.registry import HOOKS, Hook

R = TypeVar("R", bound=Registration)


def remove_earlier_setups() -> None:
    identities: dict[int, object] = {handler.number: _identify_handler(handler) for handler in REGISTERED}
    for kind, hooks in HOOKS.by_kind().items():
        identities |= {hook.number: _identify_hook(kind, hook) for hook in hooks}
    replaced = set(_find_repeated(identities, REGISTERED))
    _remove(REGISTERED, replaced)
    for hooks in HOOKS.by_kind().values():
        _remove(hooks, replaced)


def _remove(entries: list[R], numbers: set[int]) -> None:
    entries[:] = [entry for entry in entries if entry.number not in numbers]


def _find_repeated(identities: dict[int, object], handlers: Sequence[Registration]) -> Iterator[int]:
    """Yields the numbers of the registrations that a later setup has repeated."""
    numbers = sorted(identities)
    sequence = [identities[number] for number in numbers]
    last_positions: dict[object, int] = {}
    for handler in handlers:
        position = numbers.index(handler.number)
        if (earlier := last_positions.get(sequence[position])) is not None:
            yield numbers[earlier]
            yield from (numbers[index] for index in _match_neighbours(sequence, earlier, position))
        last_positions[sequence[position]] = position


def _match_neighbours(sequence: list[object], earlier: int, later: int) -> Iterator[int]:
    """Yields the positions on both sides of `earlier`, as far as they equal those around `later`."""
    period = later - earlier
    before = range(earlier - 1, max(earlier - period, -1), -1)
    after = range(earlier + 1, min(later, len(sequence) - period))
    for side in (before, after):
        for index in side:
            if sequence[index] != sequence[index + period]:
                break
            yield index


def _identify_handler(handler: JobHandler) -> object:
    return handler.queue.table, handler.queue.name


def _identify_hook(kind: str, hook: Hook) -> object:
    function = inspect.unwrap(hook.function)
    return kind, getattr(function, "__module__", None), getattr(function, "__qualname__", type(function).__qualname__)
