"""Compares a value with its decoded copy, part by part. Pure.

A class's own `__eq__` is never enough to accept a value. docs/reference/typed-values.md lists the differences that are
accepted.
"""

from __future__ import annotations

import marshal
import sys
from collections import deque
from collections.abc import Mapping, Sequence, Set
from dataclasses import fields, is_dataclass
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import cached_property, lru_cache
from typing import Any, Final, NamedTuple
from uuid import UUID

_SCALARS = frozenset({str, int, float, bool, bytes, date, timedelta, Decimal, UUID, type(None)})
_MISSING = object()
UNDECLARED: Final = object()
"""The `after` of a change whose path ends in a name that is no field of the model `before`."""


class EntryStep(NamedTuple):
    """A step of a path into a value. It leads to the value of a mapping's entry, or to its key."""

    number: int  # from 1
    key: Any
    is_key: bool = False


Step = str | int | EntryStep  # an attribute, an index, or an entry
Path = tuple[Step, ...]


class Change(NamedTuple):
    """A part that differs between two values."""

    before: Any
    after: Any
    path: Path = ()

    def within(self, step: Step) -> Change:
        return self._replace(path=(step, *self.path))


@lru_cache(maxsize=1024)
def field_names(kind: Any) -> tuple[str, ...] | None:
    """The fields of a dataclass or pydantic model; None for other classes."""
    if is_dataclass(kind):
        return tuple(field.name for field in fields(kind))
    return tuple(kind.__pydantic_fields__) if hasattr(kind, "__pydantic_fields__") else None


def class_of(value: Any) -> Any:
    """The class without type arguments. Pydantic makes `Box[int]` a subclass of `Box`."""
    return getattr(type(value), "__pydantic_generic_metadata__", {}).get("origin") or type(value)


def first_change(before: Any, after: Any) -> Change | None:
    kind: Any = type(before)
    if kind is type(after):  # shortcuts for the most common parts
        if kind in _SCALARS and before == after:
            return None
        if kind is datetime and before.tzinfo is not after.tzinfo and before == after:
            return None
    if (names := field_names(kind)) is not None:
        if kind is not type(after) and class_of(before) is not class_of(after):
            return Change(before, after)
        extra = getattr(before, "__pydantic_extra__", _MISSING)
        if extra is None:
            if len(getattr(before, "__dict__", ())) > len(names) and (change := _first_undeclared(before, names)):
                return change
        elif extra is not _MISSING:
            names = (*names, "model_extra")
        for field in names:
            old = getattr(before, field, _MISSING)
            new = getattr(after, field, _MISSING)
            if old is new or (type(old) in _SCALARS and type(old) is type(new) and old == new):
                continue
            if change := first_change(old, new):
                return change.within(field)
        return None
    if isinstance(before, datetime) and isinstance(after, datetime) and before.tzinfo and after.tzinfo:
        return None if _is_same_instant(before, after) else Change(before, after)
    if before is after or (kind in (dict, list) and _is_same_plain_data(before, after)):
        return None
    if isinstance(after, list | tuple | deque) and isinstance(before, Sequence) and not isinstance(before, str | bytes):
        return _first_change_in_sequence(before, after)
    if any(isinstance(before, base) and isinstance(after, base) for base in (Mapping, Set)):
        return _first_change_by_key(before, after)
    return None if _is_same_leaf(before, after) else Change(before, after)


def _first_undeclared(model: Any, names: tuple[str, ...]) -> Change | None:
    """Find a name that is not a field, which `model_copy(update=...)` accepts. Properties are never stored."""
    for name in sorted(getattr(model, "__pydantic_fields_set__", set()).difference(names), key=str):
        if not str(name).startswith("_") and not hasattr(type(model), str(name)):
            return Change(model, UNDECLARED, (str(name),))
    return None


def _is_same_instant(before: datetime, after: datetime) -> bool:
    """In a repeated hour, `==` ignores the offset within a zone, and is always false between zones."""
    if before.tzinfo is after.tzinfo and before.utcoffset() != after.utcoffset():
        return False
    return not datetime.__sub__(before, after)


def _first_change_in_sequence(before: Sequence[Any], after: Sequence[Any]) -> Change | None:
    if len(before) != len(after) or getattr(before, "maxlen", None) != getattr(after, "maxlen", None):
        return Change(before, after)
    if hasattr(before, "_fields") and hasattr(after, "_fields") and type(before) is not type(after):
        return Change(before, after)
    for index, (old, new) in enumerate(zip(before, after, strict=True)):
        if change := first_change(old, new):
            return change.within(index)
    return None


def _first_change_by_key(before: Any, after: Any) -> Change | None:
    """Compares two mappings, or two sets."""
    keys = {key: key for key in after}
    if len(before) != len(keys):
        return Change(before, after)
    is_mapping = isinstance(before, Mapping)
    for index, key in enumerate(before):
        if key not in keys:
            change: Change | None = Change(key, list(keys)[index] if is_mapping else key)
        else:
            change = None if type(key) is str else first_change(key, keys[key])
        if change:
            return change.within(EntryStep(index + 1, key, is_key=True) if is_mapping else index)
        if is_mapping and (change := first_change(before[key], after[key])):
            return change.within(EntryStep(index + 1, key))
    return None


def _is_same_leaf(before: Any, after: Any) -> bool:
    if isinstance(before, Enum) and isinstance(after, Enum):
        return before is after
    if hasattr(before, "get_secret_value") and hasattr(after, "get_secret_value"):
        return not first_change(before.get_secret_value(), after.get_secret_value())
    if not _is_same_scalar(before, after):
        return False
    if _is_standard(type(after)) or _is_standard(type(before)):
        return True
    return type(before) is type(after) and not first_change(_state(before), _state(after))


def _is_same_plain_data(before: Any, after: Any) -> bool:
    """A shortcut in C for large values. Version 2 of the format ignores object identity."""
    try:
        return marshal.dumps(before, 2) == marshal.dumps(after, 2)
    except ValueError:  # a part is not exactly of a built-in type
        return False


def _is_same_scalar(before: Any, after: Any) -> bool:
    if before != after:
        return bool(before != before and after != after)  # NaN
    if isinstance(before, time) and (before.tzinfo is None) != (after.tzinfo is None):
        return False
    old = _standard_base(before)
    new = _standard_base(after)
    if old is object or new is object:
        return old is new
    return old.__eq__(before, after) is True or new.__eq__(after, before) is True


def _standard_base(value: Any) -> Any:
    return next(base for base in type(value).__mro__ if _is_standard(base) and "__eq__" in vars(base))


def _is_standard(kind: type) -> bool:
    """Whether the class has a reliable `__eq__`, because it comes with Python or pydantic."""
    package = kind.__module__.partition(".")[0]
    return package in sys.stdlib_module_names or package.startswith("pydantic")


def _state(value: Any) -> Any:
    """The attributes that pickle would store, without cached properties."""
    if not isinstance(state := value.__getstate__(), dict):
        return state
    return {name: state[name] for name in state if not isinstance(getattr(type(value), name, None), cached_property)}
