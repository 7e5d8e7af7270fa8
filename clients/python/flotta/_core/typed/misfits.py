"""Says which part of a value cannot be stored, and its type. Pure.

Invariant: a message has no data. So an entry of a dict is named by its position, unless the type declares its key.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Set
from enum import Enum
from typing import Any, Final

from flotta._core.typed.round_trips import UNDECLARED, Change, EntryStep, Path, Step, class_of, field_names

PROBLEMS_MAX: Final = 3  # in one message
DEPTH_MAX: Final = 200  # that of pydantic's JSON parser


def describe_path(path: Path, declared: Set[str]) -> str:
    """Such as `lines[0].price`, or `entry 2 of labels`. `declared` has the names of the type's fields."""
    text = ""
    container = ""  # the dict entry that `text` is in
    for step in path:
        if isinstance(step, EntryStep) and (step.is_key or step.key not in declared):
            entry = f"the key of entry {step.number}" if step.is_key else f"entry {step.number}"
            container = " of ".join(filter(None, (entry, text, container)))
            text = ""
        elif isinstance(step, int):
            text += f"[{step}]"
        else:
            name = step.key if isinstance(step, EntryStep) else step
            text += f".{name}" if text else name
    return " of ".join(filter(None, (text, container))) or "the value"


def describe_change(change: Change, declared: Set[str]) -> str:
    old = class_of(change.before)
    if change.after is UNDECLARED:
        return (
            f"{describe_path(change.path, declared)} is not a field of {old.__name__}, so it would not be stored."
            " Correct or remove that name in model_copy(update=...)"
        )
    new = class_of(change.after)
    problem = f"{_describe_part(change.path, change.before, declared)} would not survive a round trip"
    if old is new:
        return problem
    if old.__name__ == new.__name__:
        return _describe_namesake(change.path, change.before, declared)
    if isinstance(change.before, Enum) and isinstance(change.after, Enum):
        return f"{problem}, because it would come back as a member of {new.__name__}, as in a union of enums"
    return f"{problem}, because it would come back as {new.__name__}"


def check_depth(value: Any) -> None:
    """Call it before a value is described: the paths of all its parts take time by the square of its depth."""
    if any(len(path) > DEPTH_MAX for path, _ in _parts_of(value)):
        raise TypeError(f"it is nested more than {DEPTH_MAX} levels deep, the limit")


def describe_unsupported(value: Any, part: Any, declared: Set[str]) -> str:
    """Say where `value` has a part with no JSON form. `part` may also be the result of a serializer."""
    for path, candidate in _parts_of(value):
        if candidate is part:
            return f"{_describe_part(path, part, declared)} has no JSON form"
    return f"a part of type {type(part).__name__} has no JSON form"


def describe_redefined(value: Any, classes: Set[type], declared: Set[str]) -> str:
    """Empty unless a part's class has only the name of one of the type's `classes`."""
    names = {kind.__name__ for kind in classes}
    for path, part in _parts_of(value):
        if type(part).__name__ in names and type(part) not in classes:
            return _describe_namesake(path, part, declared)
    return ""


def describe_invalid(value: Any, errors: Iterable[Mapping[str, Any]], declared: Set[str]) -> str:
    """Say which parts of `value` fail validation, and why.

    `errors` are pydantic's, for the JSON of `value`. Each member of a union has one.
    """
    problems: dict[str, str] = {}
    for error in errors:
        path, part = _follow(value, error["loc"])
        subject = _describe_part(path, part, declared)
        if error["type"] == "missing":
            subject = describe_path((*path, *error["loc"][-1:]), declared)
        problems.setdefault(subject, error["msg"])
        if len(problems) == PROBLEMS_MAX:
            break
    return "; ".join(f"{part}: {problem}" for part, problem in problems.items())


def _describe_part(path: Path, part: Any, declared: Set[str]) -> str:
    return f"{describe_path(path, declared)} ({class_of(part).__name__})"


def _describe_namesake(path: Path, part: Any, declared: Set[str]) -> str:
    return (
        f"{describe_path(path, declared)} is of another class named {class_of(part).__name__} than the table's. If the"
        " class was defined again, create both the table handle and the value from its newest definition"
    )


def _parts_of(value: Any) -> Iterator[tuple[Path, Any]]:
    """The value and all that it contains, outermost first."""
    pending: deque[tuple[Path, Any]] = deque([((), value)])
    seen = set()  # a value may contain itself
    while pending:
        path, part = pending.popleft()
        if id(part) not in seen:
            seen.add(id(part))
            yield path, part
            pending += [((*path, step), member) for step, member in _members_of(part)]


def _follow(value: Any, location: Iterable[str | int]) -> tuple[Path, Any]:
    """The part at an error's location, which also has labels for the members of unions."""
    path: Path = ()
    for name in location:
        for step, member in _members_of(value):
            if name == (str(step.key) if isinstance(step, EntryStep) else step):
                path = (*path, step)
                value = member
                break
    return path, value


def _members_of(value: Any) -> Iterator[tuple[Step, Any]]:
    if (names := field_names(class_of(value))) is not None:
        yield from ((name, getattr(value, name, None)) for name in names)
    elif isinstance(value, Mapping):
        yield from ((EntryStep(number, key), value[key]) for number, key in enumerate(value, start=1))
    elif isinstance(value, list | tuple | deque | Set):
        yield from enumerate(value)
