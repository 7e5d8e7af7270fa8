"""JSON as Python objects that lose no digits. Pure.

A number that a float would alter is its text, as bytes.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import Any, Final

Leaves = dict[tuple[str | int, ...], Any]
"""The scalars of a tree, in order, by their paths."""
CONTAINERS: Final = (dict, list)


def _parse_float(text: str) -> float | bytes:
    number = float(text)
    return number if repr(number) == text else text.encode()


_parse = json.JSONDecoder(parse_float=_parse_float, parse_constant=str.encode).decode
_format = json.JSONEncoder(ensure_ascii=False, check_circular=False, separators=(",", ":")).encode


def parse_tree(data: bytes) -> Any:
    return _parse(data.decode())


def format_tree(tree: Any) -> str:
    try:
        return tree.decode() if type(tree) is bytes else _format(tree)
    except TypeError:  # it contains a number as bytes
        if type(tree) is list:
            return f"[{','.join(map(format_tree, tree))}]"
        return f"{{{','.join(f'{_format(name)}:{format_tree(member)}' for name, member in tree.items())}}}"


def is_same_tree(first: Any, second: Any) -> bool:
    """Whether both have the same text. In Python, 1 == 1.0 == True."""
    if type(first) is not type(second) or first != second:
        return False
    return type(first) not in CONTAINERS or format_tree(first) == format_tree(second)


def members_of(tree: Any) -> Iterable[tuple[Any, Any]]:
    """The members of an object by name, or the items of an array by index."""
    if type(tree) is dict:
        return tree.items()
    return enumerate(tree) if type(tree) is list else ()


def leaves_of(tree: Any, path: tuple[str | int, ...] = ()) -> Leaves:
    if type(tree) not in CONTAINERS:
        return {path: tree}
    leaves: Leaves = {}
    for name, member in members_of(tree):
        leaves |= leaves_of(member, (*path, name))
    return leaves
