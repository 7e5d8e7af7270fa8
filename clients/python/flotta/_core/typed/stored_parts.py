"""Compares a row's stored JSON with its *known* JSON, which is the decoded value encoded again. Pure."""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Mapping, Set
from dataclasses import dataclass, field
from decimal import Decimal
from functools import lru_cache
from typing import Any

from flotta._core.typed.field_names import FieldNames
from flotta._core.typed.item_pairs import pair_decoded
from flotta._core.typed.json_trees import CONTAINERS, format_tree, is_same_tree, members_of
from flotta._core.typed.long_numbers import is_rounded, number_in


@dataclass(slots=True, eq=False)
class StoredPart:
    """A part of a row, before it is changed."""

    stored: Any
    known: Any
    value: Any  # the Python object of a JSON object, an array or a rounded field; None if a serializer hides it
    members: dict[Any, StoredPart] = field(default_factory=dict)  # by their names or indexes in `known`
    unknown: dict[str, Any] = field(default_factory=dict)
    is_verbatim: bool = False  # whether `stored` takes the place of `known` as a whole, while it is unchanged
    has_unread_items: bool = False
    is_lossy: bool = False  # whether `known` lacks data, here or in a member, and not just a spelling


class PartReader:
    """Finds what a row would lose if it were replaced by its known JSON.

    With `normalises`, that is only its unknown fields and the digits of its numbers.
    """

    def __init__(self, names: FieldNames, *, normalises: bool) -> None:
        self._names = names
        self._normalises = normalises
        self.parts: list[StoredPart] = []

    def read(self, stored: Any, known: Any, value: Any) -> StoredPart:
        part = StoredPart(stored, known, value)
        self.parts.append(part)
        sources: Mapping[Any, Any] = {}
        if type(stored) is type(known) is dict:
            sources = self._stored_fields(part)
        elif is_same_tree(stored, known):
            pass
        elif type(stored) is type(known) is list:
            sources = self._pair(part, stored, known)
        else:
            part.is_verbatim = not self._normalises or is_rounded(stored, known)
            part.is_lossy = part.is_verbatim and _has_more_data(stored, known)
        children = children_of(known, value, self._names)
        reads_all = type(known) is list and bool(sources or children)  # items are matched among all the others
        for name, member in members_of(known):
            source = sources.get(name, member)
            if reads_all or name in children or not is_same_tree(source, member):
                if type(known) is dict and name not in children and is_rounded(source, member):
                    children[name] = number_at(known, value, self._names, name)
                part.members[name] = self.read(source, member, children.get(name))
        part.is_lossy |= bool(part.unknown) or any(member.is_lossy for member in part.members.values())
        return part

    def _stored_fields(self, part: StoredPart) -> dict[str, Any]:
        """The stored members by their known names."""
        stored: dict[str, Any] = part.stored
        names = [name for name in stored if name not in part.known]
        if not names:
            return stored
        value = _without_root(part.value)
        if isinstance(value, Mapping) and not self._names.is_typed_dict(value):
            return self._stored_entries(part, names)
        superseded = self._superseded_names(part.value.__class__, stored)
        part.unknown = {name: stored[name] for name in names if name not in superseded}
        renames = self._names.renames.get(type(value), {})
        return {renames[name]: stored[name] for name in stored if name in renames} | stored

    def _superseded_names(self, kind: type, stored: dict[str, Any]) -> set[str]:
        """The names that the class knows. Next to its alias, an attribute's name is not read: it is another field."""
        attributes = self._names.attributes.get(kind, {})
        unread = {attribute for name, attribute in attributes.items() if name in stored}
        return {*attributes.values(), *_known_names(kind)} - unread

    def _stored_entries(self, part: StoredPart, old_keys: list[str]) -> dict[str, Any]:
        """Decoding skips entries of a dict, or spells their keys differently, as a time's `+00:00` becomes `Z`."""
        stored: dict[str, Any] = part.stored
        new_keys = [key for key in part.known if key not in stored]
        if not new_keys:
            part.unknown = {} if self._normalises else {key: stored[key] for key in old_keys}
            return stored
        entries = self._pair(part, [stored[key] for key in old_keys], [part.known[key] for key in new_keys])
        return stored | {new_keys[index]: entry for index, entry in entries.items()}

    def _pair(self, part: StoredPart, stored: list[Any], known: list[Any]) -> dict[int, Any]:
        """The stored items by their known indexes."""
        pairs = pair_decoded(stored, known, self._names.all_renames)
        sources = {index: stored[source] for index, source in pairs.items()}
        has_objects = any(type(item) in CONTAINERS for item in known)
        if self._normalises and not (has_objects and isinstance(part.value, Set)):  # those may differ in unknown fields
            return sources
        if len(sources) < len(stored):  # a mere duplicate is no loss
            part.has_unread_items = bool({*map(format_tree, stored)} - {*map(format_tree, sources.values())})
        part.is_lossy = part.has_unread_items
        part.is_verbatim = part.has_unread_items or not has_objects
        return sources


def children_of(tree: Any, value: Any, field_names: FieldNames) -> dict[Any, Any]:
    """The Python object for each object or array within `tree`, which is the JSON of `value`; None if it is hidden."""
    if not (names := [name for name, member in members_of(tree) if type(member) in CONTAINERS]):
        return {}
    return _objects_at(tree, value, field_names, names)


def number_at(tree: dict[str, Any], value: Any, field_names: FieldNames, name: str) -> float | Decimal | None:
    """The Python object of a field, if it is a kind of number that each decoding and each calculation creates."""
    number = _objects_at(tree, value, field_names, [name])[name]
    return number if isinstance(number, float | Decimal) else None


def _objects_at(tree: Any, value: Any, field_names: FieldNames, names: list[Any]) -> dict[Any, Any]:
    value = _without_root(value)
    children: Mapping[Any, Any] = {}
    if type(tree) is list:
        children = dict(enumerate(value)) if isinstance(value, list | tuple | deque) else {}
        if len(children) != len(tree) or not all(_may_be(tree[name], children[name], field_names) for name in names):
            children = {}
    elif not isinstance(value, Mapping):
        renamed = field_names.attributes.get(type(value), {})
        children = {name: getattr(value, renamed.get(name, name), None) for name in map(str, names)}
    elif len(value) == len(tree):
        children = value if value.keys() == tree.keys() else dict(zip(tree, value.values(), strict=True))
    return {name: children.get(name) for name in names}


def _has_more_data(stored: Any, known: Any) -> bool:
    """True for nanoseconds, but not for `+00:00` in place of `Z`, or `1e-05` in place of `0.00001`."""
    if number_in(stored) and number_in(known):
        return is_rounded(stored, known)
    return bool(_characters(stored) - _characters(known))


def _characters(tree: Any) -> Counter[str]:
    return Counter(filter(str.isalnum, format_tree(tree).replace("0", "").casefold()))


def _may_be(tree: Any, item: Any, field_names: FieldNames) -> bool:
    """False if `tree` is the JSON of another item, as when a serializer sorts a list."""
    if type(tree) is not dict:
        return True
    renames = field_names.renames.get(type(item), {})
    for name in (*tree, *renames):
        part = item.get(name) if type(item) is dict else getattr(item, name, None)
        member = tree[name] if name in tree else tree.get(renames[name])
        if type(part) is type(member) and type(part) in (str, int) and part != member:
            return False
    return True


def _without_root(value: Any) -> Any:
    """The value inside any root models."""
    while getattr(type(value), "__pydantic_root_model__", False):
        value = value.root
    return value


@lru_cache(maxsize=1024)
def _known_names(kind: Any) -> frozenset[str]:
    """The names that a model knows but may not write: fields, computed fields and their aliases."""
    if getattr(kind, "__pydantic_root_model__", False):
        return frozenset()
    names = []
    for name, declared in getattr(kind, "model_computed_fields", {}).items():
        names += [name, declared.alias]
    for name, declared in getattr(kind, "__pydantic_fields__", {}).items():
        names.append(name)
        if getattr(kind, "model_config", {}).get("validate_by_alias", True):
            names += getattr(declared.validation_alias, "choices", [declared.validation_alias])
    return frozenset(name for name in names if isinstance(name, str))
