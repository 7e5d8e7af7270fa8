"""Finds the same items in two versions of a JSON array. Pure.

Pairs are the index of the earlier item by the index of the later one.
"""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import Collection, Hashable, Iterable, Mapping
from typing import Any

from flotta._core.typed.json_trees import CONTAINERS, Leaves, format_tree, leaves_of
from flotta._core.typed.long_numbers import number_in


def pair_decoded(stored: list[Any], known: list[Any], renames: Mapping[Any, str]) -> dict[int, int]:
    """Pair stored items with their decoded form. Sets and validators reorder items, so this compares what decoding has
    left unchanged."""
    if len(stored) == len(known) and all(map(_extends, stored, known)):
        return {index: index for index in range(len(known))}
    if not any(type(item) in CONTAINERS for item in known):
        pairs = _pair_equal(enumerate(map(_rounded, stored)), enumerate(map(_rounded, known)))
        unpaired = sorted(set(range(len(stored))) - set(pairs.values()))
        return pairs | dict(zip(sorted(set(range(len(known))) - set(pairs)), unpaired, strict=False))
    old = list(map(leaves_of, stored))
    if renames:
        old = [_renamed(leaves, renames) | leaves for leaves in old]
    new = list(map(leaves_of, known))
    changed = {path for path, _ in _count(new) - _count(old)}
    paths = set(new[0]).intersection(*new) - changed
    old_keys = [tuple(map(leaves.get, paths)) for leaves in old]
    new_keys = [tuple(map(leaves.get, paths)) for leaves in new]
    return _pair_equal(enumerate(old_keys), enumerate(new_keys))


def pair_by_fields(old: Mapping[int, Leaves], new: Mapping[int, Leaves], width: int | None = None) -> dict[int, int]:
    """Pair the items whose first `width` fields are equal, or all their fields."""
    old_keys = [(index, leading_fields(leaves, width)) for index, leaves in old.items()]
    return _pair_equal(old_keys, [(index, leading_fields(leaves, width)) for index, leaves in new.items()])


def leading_fields(leaves: Leaves, width: int | None) -> Hashable:
    return tuple(leaves.items())[:width]


def identifying_width(items: Collection[Leaves]) -> int:
    """How many leading fields distinguish the items."""
    rows = {tuple(leaves.items()) for leaves in items}
    width = 1
    while len({row[:width] for row in rows}) < len(rows):
        width += 1
    return width


def contested_items(
    old: Mapping[int, Leaves], gone: Collection[int], changed: Mapping[int, Leaves], pairs: Mapping[int, int]
) -> set[int]:
    """The old items that may be wrongly paired or unpaired, because the leading fields themselves may have changed.
    Then other fields point to another item. `gone` are those that no new item equals."""
    repeated = {path for (path, _), count in _count(old.values()).items() if count > 1}
    owners = {leaf: index for index in gone for leaf in old[index].items() if leaf[0] not in repeated}
    unpaired = set(gone) - set(pairs.values())
    contested: set[int] = set()
    for index, leaves in changed.items():
        votes = Counter(owners[leaf] for leaf in leaves.items() if leaf in owners)
        if index in unpaired and len(leaves.items() - old[index].items()) <= 1:
            votes[index] += 1
        source = pairs.get(index)
        source_votes = 0 if source is None else votes[source]
        candidates = {at for at in votes if votes[at] >= source_votes}
        if source != index and candidates - {source}:
            contested |= candidates
    return contested


def _pair_equal(old: Iterable[tuple[int, Hashable]], new: Iterable[tuple[int, Hashable]]) -> dict[int, int]:
    """Pair the indexes with equal keys. Duplicates pair in order."""
    queues: dict[Hashable, deque[int]] = defaultdict(deque)
    for index, key in old:
        queues[key].append(index)
    return {index: queues[key].popleft() for index, key in new if queues[key]}


def _extends(stored: Any, known: Any) -> bool:
    return bool(stored.items() >= known.items() if type(stored) is type(known) is dict else stored == known)


def _rounded(item: Any) -> Hashable:
    return float(number) if (number := number_in(item)) else format_tree(item)


def _renamed(leaves: Leaves, renames: Mapping[Any, str]) -> Leaves:
    return {tuple(renames.get(name, name) for name in path): leaf for path, leaf in leaves.items()}


def _count(items: Iterable[Leaves]) -> Counter[tuple[Any, Any]]:
    return Counter(leaf for item in items for leaf in item.items())
