"""Inspects the code and the generators of the functions that `transact` runs, for two of its promises.

Writers of a hot key wait for a permit, and readers do not. So a function must be recognised at its next call.
A closure is a new object each time, and all lambdas of one scope have the same name: only their code identifies them.

A function whose body did not run is never reported as committed. `inspect.isgeneratorfunction` misses a generator
behind a lambda or a decorator, and Python 3.11 has no call that returns the arguments of an async generator.
Nor has it a call for the variables that a generator expression takes from its function.

See docs/reference/transactions.md. `test_function_inspection.py` covers both.
"""

from __future__ import annotations

import inspect
from types import CellType


def identity_of(function: object) -> object:
    """A hashable value that is equal for all closures, bound methods and partials of one definition."""
    unwrapped = getattr(function, "func", function)
    return getattr(unwrapped, "__code__", type(function))


def is_body_of(result: object, argument: object) -> bool:
    """Whether the result is the generator that calling the function with this argument made. A function may also
    return another generator."""
    if inspect.isgenerator(result):
        frame = result.gi_frame
    elif inspect.isasyncgen(result):
        frame = result.ag_frame
    else:
        return False
    if frame is None:  # it has ended
        return False
    given = [frame.f_locals.get(name) for name in frame.f_code.co_varnames]  # without variables of outer functions
    return any(item is argument for each in given for item in (each if isinstance(each, tuple) else (each,)))


def defers_use_of(result: object, kind: type) -> bool:
    """Whether the result is a generator or a `map` that would use an object of this class when it is iterated."""
    if isinstance(result, map):
        function = result.__reduce__()[1][0]
        cells = getattr(function, "__closure__", None) or ()
        held = [getattr(function, "__self__", None), *map(_content_of, cells)]
    elif inspect.isgenerator(result) and result.gi_frame is not None:
        held = [result.gi_frame.f_locals.get(name) for name in result.gi_code.co_freevars]
    else:
        return False
    return any(isinstance(item, kind) for item in held)


def _content_of(cell: CellType) -> object:
    try:
        return cell.cell_contents
    except ValueError:  # the variable is not assigned
        return None
