"""Removes the handlers and hooks of an application that a test process has set up again, as by calling its factory.

A worker allows one handler for each queue. So a second one marks a new setup, and the registrations around it that
repeat those around the first one replace them. The function's name alone would not do: a loop may register several.

A handler that another function has replaced is only set aside. It serves again once the client of that one is closed.
"""

from __future__ import annotations

import inspect
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from itertools import pairwise
from typing import TypeVar

from flotta._core.function_inspection import identity_of
from flotta._core.queues.handlers import REGISTERED, JobHandler
from flotta._core.registrations import Registration
from flotta._hooks.registry import HOOKS, Hook

R = TypeVar("R", bound=Registration)
_SET_ASIDE: set[int] = set()  # the numbers of handlers that mark no setup any more


def remove_earlier_setups() -> None:
    handlers = [handler for handler in REGISTERED if handler.number not in _SET_ASIDE]
    identities: dict[int, object] = {handler.number: _identify_handler(handler) for handler in handlers}
    for kind, hooks in HOOKS.by_kind().items():
        identities |= {hook.number: _identify_hook(kind, hook) for hook in hooks}
    replaced = set(_find_repeated(identities, handlers))
    _set_aside(replaced)
    for hooks in HOOKS.by_kind().values():
        _remove(hooks, replaced)


def _set_aside(replaced: set[int]) -> None:
    """Keeps one handler for each queue and definition, and none that has been replaced and cannot serve again."""
    _SET_ASIDE.update(replaced)
    newest = {
        (_identify_handler(handler), identity_of(inspect.unwrap(handler.function))): handler for handler in REGISTERED
    }
    usable = {handler.number for handler in newest.values() if not handler.has_closed_client}
    _remove(REGISTERED, _SET_ASIDE - usable)
    _SET_ASIDE.intersection_update(usable)


def _remove(entries: list[R], numbers: set[int]) -> None:
    entries[:] = [entry for entry in entries if entry.number not in numbers]


def _find_repeated(identities: dict[int, object], handlers: Sequence[Registration]) -> Iterator[int]:
    """Yields the numbers of the registrations that a later setup has repeated."""
    numbers = sorted(identities)
    sequence = [identities[number] for number in numbers]
    positions: dict[object, list[int]] = {}
    for handler in handlers:
        positions.setdefault(identities[handler.number], []).append(numbers.index(handler.number))
    for marks in positions.values():
        gaps = [range(start + 1, end) for start, end in pairwise([-1, *marks, len(sequence)])]
        for index, earlier in enumerate(marks[:-1]):
            before, between, after = gaps[index : index + 3]
            repeated = [earlier, *_match(sequence, reversed(before), between), *_match(sequence, between, after)]
            yield from (numbers[position] for position in repeated)


def _match(sequence: list[object], earlier: Iterable[int], later: Iterable[int]) -> Iterator[int]:
    """Yields the first `earlier` positions that have a counterpart of their own among the `later` ones."""
    unmatched = Counter(sequence[position] for position in later)
    for position in earlier:
        if unmatched[sequence[position]]:
            unmatched[sequence[position]] -= 1
            yield position


def _identify_handler(handler: JobHandler) -> object:
    return handler.queue.table, handler.queue.name


def _identify_hook(kind: str, hook: Hook) -> object:
    function = inspect.unwrap(hook.function)
    if isinstance(function, partial):
        function = inspect.unwrap(function.func)
    name = getattr(function, "__qualname__", type(function).__qualname__)
    definition = identity_of(function) if name.endswith("<lambda>") else name
    return kind, getattr(function, "__module__", None), definition
