"""Detects calls that the program has made but not finished, such as one whose `await` is missing.

A commit or an acknowledgement that ignored such a call would silently lose its effect.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from functools import wraps
from types import MethodType
from typing import Any, TypeVar, cast

F = TypeVar("F", bound=Callable[..., Any])


class OpenCall:
    """A call that the program has made and not finished."""

    __slots__ = ("name", "read")

    def __init__(self, name: str) -> None:
        self.name = name  # of its method
        self.read: object = None  # the coroutine, if the call is a read of the asyncio client

    def is_unstarted_read(self) -> bool:
        return inspect.iscoroutine(self.read) and inspect.getcoroutinestate(self.read) == inspect.CORO_CREATED

    def is_cancelled_read(self) -> bool:
        """A read that is cancelled before it starts runs no code, so it cannot remove itself from the list."""
        return inspect.iscoroutine(self.read) and inspect.getcoroutinestate(self.read) == inspect.CORO_CLOSED


OpenCalls = dict[object, OpenCall]


def tracked(method: F) -> F:
    """List each call in its object's `_open_calls` until it returns or raises an Exception. A call that never starts,
    is cancelled or is interrupted stays listed."""
    return cast("F", _TrackedMethod(method, is_read=False))


def tracked_read(method: F) -> F:
    """Like `tracked`, but a call that is cancelled or interrupted has finished: it had no effect to lose."""
    return cast("F", _TrackedMethod(method, is_read=True))


class _TrackedMethod:
    """A method whose calls are tracked until they finish.

    A descriptor, so that the class still shows the plain method to `inspect` and `mock`.
    """

    def __init__(self, method: Callable[..., Any], *, is_read: bool) -> None:
        finishing_errors = BaseException if is_read else Exception

        @wraps(method)  # Python's warning about a coroutine that never ran then names the method
        async def run(owner: Any, call: object, arguments: tuple[Any, ...], options: dict[str, Any]) -> Any:
            try:
                result = await method(owner, *arguments, **options)
            except GeneratorExit:  # its task was garbage-collected, so the program never learns of it
                raise
            except finishing_errors:
                owner._open_calls.pop(call, None)
                raise
            owner._open_calls.pop(call, None)
            return result

        @wraps(method)
        def begin(owner: Any, /, *arguments: Any, **options: Any) -> Any:
            call = object()
            open_call = OpenCall(method.__name__)
            owner._open_calls[call] = open_call
            outcome = run(owner, call, arguments, options)
            if is_read:
                open_call.read = outcome
            return outcome

        self.__wrapped__ = method
        self._begin = begin

    def __get__(self, owner: object, _kind: object = None) -> Callable[..., Any]:
        return self.__wrapped__ if owner is None else MethodType(self._begin, owner)
