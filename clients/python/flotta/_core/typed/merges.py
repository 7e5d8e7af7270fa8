"""A three-way merge of a row's stored JSON, its known JSON (`stored_parts`), and the JSON of its new value. Pure.

What is the same in the known and the new JSON keeps its stored text, and an object keeps its unknown fields. If it is
unclear which new object an old one has become, and that would decide about data, the merge raises TypeError.
docs/reference/typed-values.md has the rules.

Invariant: for the writing type, the result decodes to the new value.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Hashable, Mapping, Set
from typing import Any, Final, NamedTuple

from flotta._core.typed.field_names import FieldNames
from flotta._core.typed.item_pairs import contested_items, identifying_width, leading_fields, pair_by_fields
from flotta._core.typed.json_trees import format_tree, is_same_tree, leaves_of, members_of, parse_tree
from flotta._core.typed.long_numbers import is_rounded
from flotta._core.typed.round_trips import class_of
from flotta._core.typed.stored_parts import PartReader, StoredPart, children_of, number_at

_ABSENT: Final = object()
_UNIQUE_NUMBER_LENGTH: Final = 15  # a function does not arrive at so many digits by chance
_AMBIGUOUS: Final = (
    "the row has stored data that the type does not read, and it is unclear which item gets it;"
    " change items in place with update or t.update, or change the row through a table of dict"
)
_UNREAD_ITEMS: Final = (
    "a list, set or dict has stored items that the type does not read, and the write would lose them;"
    " change the row through a table of dict, or remove them first with rewrite(lambda row: row)"
)


class _Place(NamedTuple):
    """A part of the new JSON."""

    container: Any
    name: Any
    tree: Any  # _ABSENT for an unknown field
    value: Any  # its Python object
    field: Hashable  # the same for all objects of a class


class _Patch(NamedTuple):
    """Stored JSON to put into the new JSON."""

    place: _Place
    stored: Any
    is_required: bool = False


class Merge:
    """One write of a row. `known` is the encoding of `value`, to which `stored` was decoded.

    With `is_shared`, the new value is made from `value` itself, so that the identity of its objects shows where they
    have moved. The merge must then be created before `value` changes.
    """

    def __init__(
        self, stored: bytes, known: bytes, value: Any, names: FieldNames, *, is_shared: bool, normalises: bool
    ) -> None:
        reader = PartReader(names, normalises=normalises)
        self._root = reader.read(parse_tree(stored), parse_tree(known), value)
        self._parts = reader.parts
        self._objects = [part for part in reader.parts if type(part.known) is dict]
        self._names = names
        self._is_shared = is_shared
        self._by_id = {id(part.value): part for part in self._parts if is_shared and part.value is not None}
        self._long_numbers: dict[Any, set[Any]] = defaultdict(set)  # by their known form
        for part in self._parts:
            is_rounded_number = part.is_verbatim and is_rounded(part.stored, part.known)
            if is_rounded_number and len(str(part.known)) >= _UNIQUE_NUMBER_LENGTH:
                self._long_numbers[part.known].add(part.stored)
        self._patches: dict[Hashable, list[_Patch]] = defaultdict(list)  # by field
        self._paired: list[tuple[StoredPart, _Place]] = []  # of objects
        self._unpaired: deque[_Place] = deque()

    def apply(self, data: bytes, value: Any, is_valid: Callable[[bytes], bool]) -> bytes:
        """Return `data`, the encoding of the new `value`, with the stored JSON that it keeps."""
        if not any(part.unknown or part.is_verbatim for part in self._parts):
            return data
        root = [parse_tree(data)]
        self._visit(self._root, _Place(root, 0, root[0], value, None))
        if self._unpaired:
            self._pair_moved_objects()
        if self._root.is_lossy and not self._is_shared and len(self._objects) > 1:
            self._refuse_exchanged_objects()
        # A validator may convert an older form of the row. Keeping a part of that form could undo the write.
        groups = [list(self._patches)] if self._patches else []
        for group in groups:
            patches = [patch for field in group for patch in self._patches[field]]
            for patch in patches:
                _set(patch.place, patch.stored)
            if is_valid(merged := format_tree(root[0]).encode()):
                data = merged
                continue
            for patch in patches:
                _set(patch.place, patch.place.tree)
            if len(group) > 1:
                groups += [[field] for field in group]
            elif any(patch.is_required for patch in patches):
                raise TypeError(_UNREAD_ITEMS)
        return data

    def _visit(self, old: StoredPart | None, place: _Place) -> None:
        """Plan the patches for a part of the new JSON. `old` is what was in its place."""
        old = self._by_id.get(id(place.value), old)
        if old is not None and old.is_verbatim and _is_unchanged(old, place.tree):
            self._patches[place.field].append(_Patch(place, old.stored, old.has_unread_items))
        elif old is not None and type(old.known) is type(place.tree) and not _changes_class(old.value, place.value):
            self._merge_members(old, place)
        elif type(place.tree) is dict:
            self._unpaired.append(place)
        else:
            self._visit_members(None, {}, place)

    def _merge_members(self, old: StoredPart, place: _Place) -> None:
        if old.has_unread_items:
            raise TypeError(_UNREAD_ITEMS)
        sources = old.members
        if type(place.tree) is dict:
            self._paired.append((old, place))
            for name, stored in old.unknown.items():
                if name not in place.tree:
                    field = (type(place.value), name)
                    self._patches[field].append(_Patch(_Place(place.tree, name, _ABSENT, None, field), stored))
        elif sources and type(place.tree) is list and not hasattr(place.value, "_fields"):  # a named tuple has fields
            sources = self._pair_items(old.members, place)
        self._visit_members(old, sources, place)

    def _visit_members(self, old: StoredPart | None, sources: Mapping[Any, StoredPart], place: _Place) -> None:
        children = children_of(place.tree, place.value, self._names)
        for name, member in members_of(place.tree):
            is_moved_number = name not in children and member in self._long_numbers and not _had(old, name, member)
            if not is_moved_number and name not in children and name not in sources:
                continue
            field = (type(place.value), name) if type(place.tree) is dict else (place.field, None)
            inner = _Place(place.tree, name, member, children.get(name), field)
            if not is_moved_number:
                if name in children or not self._is_assigned_number(sources[name], place, name):
                    self._visit(sources.get(name), inner)
            elif len(self._long_numbers[member]) > 1:
                raise TypeError(_AMBIGUOUS)
            else:
                self._patches[field].append(_Patch(inner, *self._long_numbers[member]))

    def _is_assigned_number(self, old: StoredPart, parent: _Place, name: Any) -> bool:
        """Setting 19.99 over a stored 19.989999999999998 is a change, as an index on the field would show."""
        if not self._is_shared or old.value is None or type(parent.tree) is not dict:
            return False
        number = number_at(parent.tree, parent.value, self._names, name)
        return number is not None and number is not old.value

    def _pair_items(self, items: dict[int, StoredPart], place: _Place) -> dict[int, StoredPart]:
        """The old item for each new one that is another Python object: an equal one, or one with its leading fields."""
        objects = children_of(place.tree, place.value, self._names)
        new = {at: leaves_of(item) for at, item in enumerate(place.tree) if id(objects.get(at)) not in self._by_id}
        if not new:
            return {}
        kept = {self._by_id.get(id(item)) for item in objects.values()}
        old = {index: leaves_of(item.known) for index, item in items.items()}
        gone = {index: old[index] for index, item in items.items() if item not in kept}
        equal = pair_by_fields(gone, new)
        twins = {leading_fields(gone.pop(index), None): items[index] for index in equal.values()}
        for index, leaves in gone.items():
            _refuse_if_different(items[index], twins.get(leading_fields(leaves, None)))
        changed = {index: new[index] for index in objects if index in new and index not in equal}
        pairs = pair_by_fields(gone, changed, identifying_width(old.values()))
        if any(items[index].is_lossy for index in contested_items(old, gone, changed, pairs)):
            raise TypeError(_AMBIGUOUS)
        return {index: items[source] for index, source in (equal | pairs).items()}

    def _pair_moved_objects(self) -> None:
        """Pair each object in a new place with one that has lost its place, by class and leading fields."""
        by_class: dict[Any, dict[StoredPart, Any]] = defaultdict(dict)
        for part in self._objects:
            by_class[class_of(part.value)][part] = leaves_of(part.known)
        widths = {kind: identifying_width(parts.values()) for kind, parts in by_class.items()}
        paired = {part for part, _ in self._paired}
        displaced: dict[Hashable, list[StoredPart]] = defaultdict(list)
        for kind, parts in by_class.items():
            for part in parts.keys() - paired:
                displaced[kind, leading_fields(parts[part], widths[kind])].append(part)
        while self._unpaired:
            place = self._unpaired.popleft()
            kind = class_of(place.value)
            if not (candidates := displaced[kind, leading_fields(leaves_of(place.tree), widths.get(kind))]):
                self._visit_members(None, {}, place)
                continue
            old = candidates.pop()
            for rival in candidates:
                _refuse_if_different(old, rival)
            self._visit(old, place)

    def _refuse_exchanged_objects(self) -> None:
        """Without identities, an object that was assigned to another's place looks like a change of that one."""
        changed = [(old, place) for old, place in self._paired if old.known != place.tree]
        unchanged = {old for old, _ in self._paired} - {old for old, _ in changed}
        displaced = {format_tree(part.known): part for part in self._objects if part not in unchanged}
        copied = {id(place.value): old for old, place in self._paired if old in unchanged and place.value is not None}
        for old, place in changed:
            _refuse_if_different(old, displaced.get(format_tree(place.tree)) or copied.get(id(place.value)))


def _set(place: _Place, tree: Any) -> None:
    if tree is _ABSENT:
        del place.container[place.name]
    else:
        place.container[place.name] = tree


def _refuse_if_different(part: StoredPart, rival: StoredPart | None) -> None:
    """Either of them may be the source of a new part."""
    if rival is not None and (part.is_lossy or rival.is_lossy) and part.stored != rival.stored:
        raise TypeError(_AMBIGUOUS)


def _is_unchanged(old: StoredPart, tree: Any) -> bool:
    if isinstance(old.value, Set) and type(tree) is list:
        return sorted(map(format_tree, old.known)) == sorted(map(format_tree, tree))
    return is_same_tree(old.known, tree)


def _had(old: StoredPart | None, name: Any, scalar: Any) -> bool:
    """Whether the old object or array had this scalar too."""
    if old is None:
        return False
    return bool(old.known.get(name) == scalar if type(old.known) is dict else scalar in old.known)


def _changes_class(old: Any, new: Any) -> bool:
    if old is None or new is None or class_of(old) is class_of(new):
        return False
    return not any(isinstance(old, base) and isinstance(new, base) for base in (Mapping, list | tuple | deque | Set))
