"""Names the engine space that holds a replica's state: `<name>@<generation>`.

A restore builds the next generation next to the current one. The machine's own row is written last, and its flush makes
the new generation current. So the highest generation with such a row is the current one. When a machine is opened,
lower generations and those without the row are left over from a crash.

Invariant: generations are dropped in ascending order, so no crash between two drops brings an old state back.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable
from itertools import takewhile

from flotta_replica import keys
from flotta_replica.api import Engine

SEPARATOR = "@"


def space_of(name: str, generation: int) -> str:
    return f"{name}{SEPARATOR}{generation}"


def check_name(name: str) -> None:
    if not name or SEPARATOR in name:
        raise ValueError(f"machine name {name!r} must not be empty or contain {SEPARATOR!r}")


def generations(engine: Engine, name: str) -> list[int]:
    """All generations of a machine in ascending order, complete or not."""
    spaces = engine.spaces()
    own = name + SEPARATOR
    following = (spaces[index] for index in range(bisect_left(spaces, own), len(spaces)))
    of_this = takewhile(lambda space: space.startswith(own), following)
    return sorted(int(number) for space in of_this if (number := space[len(own) :]).isdecimal())


def current(engine: Engine, name: str) -> int | None:
    """The generation that holds the machine's state; None if there is no such machine."""
    for number in reversed(generations(engine, name)):
        if engine.view(space_of(name, number)).get(keys.META_STATE) is not None:
            return number
    return None


def sweep(engine: Engine, name: str) -> None:
    """Drop what a crash left over from one machine. Not during a restore."""
    keep = current(engine, name)
    drop(engine, name, [number for number in generations(engine, name) if number != keep])


def drop(engine: Engine, name: str, numbers: Iterable[int]) -> None:
    for number in sorted(numbers):
        engine.drop(space_of(name, number))
