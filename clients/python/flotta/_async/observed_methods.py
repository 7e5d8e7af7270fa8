"""The decorator that makes a public method one call for observers, however many requests it sends.

The SDK's own work uses the layers below these methods. So it is not reported, and a transaction's function
can be refused these methods without affecting the work of its `t`.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable
from functools import cache, wraps
from typing import Any, TypeVar, cast

from flotta_cluster.hashing import DEFAULT_TABLE

from flotta._async.outside_checks import check_call
from flotta._core.transactions.outside_calls import is_always_allowed
from flotta._observers.call_info import CallInfo
from flotta._observers.registry import is_observed
from flotta._observers.running_calls import RunningCall, details_of, note_keys

F = TypeVar("F", bound=Callable[..., Any])
Describe = Callable[[str, Any, Any], CallInfo]
"""Takes the operation, the method's object, and its first argument, which has not been validated."""


def on_table(operation: str, owner: Any, _first: object, index: str = "", queue: str = "") -> CallInfo:
    return CallInfo(operation=operation, table=owner._calls.table or DEFAULT_TABLE, index=index, queue=queue)


def on_index(operation: str, owner: Any, first: object) -> CallInfo:
    return on_table(operation, owner, first, index=owner.name)


def on_queue(operation: str, owner: Any, first: object) -> CallInfo:
    return on_table(operation, owner, first, queue=owner.name)


def on_named_index(operation: str, owner: Any, first: object) -> CallInfo:
    return on_table(operation, owner, first, index=_name_of(first))


def on_named_table(operation: str, _owner: object, first: object) -> CallInfo:
    return CallInfo(operation=operation, table=_name_of(first))


def on_cluster(operation: str, _owner: object, _first: object) -> CallInfo:
    return CallInfo(operation=operation)


def _name_of(name_or_handle: object) -> str:
    name = getattr(name_or_handle, "name", name_or_handle)
    return name if isinstance(name, str) else ""


def one_row(result: object) -> int:
    return int(result is not None)


def many_rows(results: Iterable[object]) -> int:
    return sum(result is not None and not isinstance(result, Exception) for result in results)


def observed(
    operation: str,
    describe: Describe = on_table,
    *,
    rows: Callable[[Any], int | None] | None = None,
    checks_itself: bool = False,
) -> Callable[[F], F]:
    """Make a method one call for observers, and refuse it in a transaction's function as `outside_calls` decides.

    `rows` counts the rows in the method's result. A first parameter called `key` is the call's key. `checks_itself`:
    the method calls `outside_checks`, because the decision depends on what it reads.
    """
    needs_check = not checks_itself and not is_always_allowed(operation)

    def decorate(method: F) -> F:
        @wraps(method)
        async def run(*arguments: Any, **options: Any) -> Any:
            if needs_check:
                await check_call(operation, arguments[0]._calls, options.get("timeout_ms"))
            if not is_observed():
                return await method(*arguments, **options)
            parameter = _first_parameter(method)
            first = arguments[1] if len(arguments) > 1 else options.get(parameter)
            with RunningCall(describe(operation, arguments[0], first), details_of(arguments[0])) as call:
                if parameter == "key":
                    note_keys([first])
                result = await method(*arguments, **options)
                if rows is not None:
                    call.rows = rows(result)
                return result

        return cast("F", run)

    return decorate


@cache  # not at import, which it would slow down
def _first_parameter(method: Callable[..., Any]) -> str:
    _, *names = inspect.signature(method).parameters
    return names[0] if names else ""
