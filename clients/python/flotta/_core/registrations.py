"""Adds handlers and hooks to their lists, and lets a test or fixture undo its changes.

Invariant: what a module registers while it is imported is never undone, because no later test imports it again.
"""

from __future__ import annotations

import inspect
import sys
from bisect import insort
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from typing import TypeVar

_NUMBERS = count()


@dataclass(frozen=True)
class Registration:
    number: int = field(default_factory=partial(next, _NUMBERS), init=False)  # the order among handlers and hooks


R = TypeVar("R", bound=Registration)


class RegistrationScope:
    def __init__(self) -> None:
        self._earlier_modules = set(sys.modules)
        self._undo_steps: list[Callable[[], object]] = []

    @contextmanager
    def recording(self) -> Iterator[None]:
        """Record the changes of all threads, except while an inner scope does."""
        _RECORDING.append(self)
        try:
            yield
        finally:
            _RECORDING.remove(self)

    def undo(self) -> None:
        while self._undo_steps:
            self._undo_steps.pop()()

    def note_change(self, undo_step: Callable[[], object]) -> None:
        if not any(_is_importing(name) for name in sys.modules.copy().keys() - self._earlier_modules):
            self._undo_steps.append(undo_step)


_RECORDING: list[RegistrationScope] = []


def register(entries: list[R], entry: R) -> None:
    entries.append(entry)
    if _RECORDING:
        _RECORDING[-1].note_change(partial(_discard, entries, entry))


def unregister(entries: list[R], entry: R) -> None:
    _discard(entries, entry)
    if _RECORDING:
        _RECORDING[-1].note_change(partial(insort, entries, entry, key=lambda each: each.number))


def _discard(entries: list[R], entry: R) -> None:
    entries[:] = [each for each in entries if each is not entry]


def _is_importing(module_name: str) -> bool:
    """importlib sets this flag while a module's code runs, and has no public equivalent. A plain `getattr` would load
    a lazy module."""
    spec = inspect.getattr_static(sys.modules.get(module_name), "__spec__", None)
    return bool(getattr(spec, "_initializing", False))
