"""Refuses to read a row that lacks a field whose `default_factory` would give it another value each time.

A row that has all its fields is decoded once. A model records the fields that were set. For other classes, a copy of
the schema has factories that raise. pydantic ignores that copy inside a model or one of its own dataclasses, so such a
type encodes each value again, and decodes the row a second time if the two differ.
"""

from __future__ import annotations

import time
from collections import defaultdict, deque
from collections.abc import Callable, Iterator, Mapping, Set
from datetime import UTC, date, datetime
from typing import Any, Final

from pydantic_core import CoreConfig, SchemaValidator

from flotta._core.typed.field_names import Schema, class_fields, fields_of, schemas_in
from flotta._core.typed.round_trips import Change, EntryStep, first_change

_CONSTANT_FACTORIES: Final = (list, dict, set, frozenset, tuple, str, bytes, int, float, bool)
_TRIAL_CALLS: Final = 32  # a random choice between two values passes once in four billion processes
_CLOCK_RANGE_DAYS: Final = 2 * 366
_COLLECTIONS: Final = (list, tuple, deque, Set, Mapping)


class MissingDefaultError(TypeError):
    """A row lacks a field with a generated default."""

    def __init__(self, attribute: str) -> None:
        super().__init__(
            f"it lacks {attribute}, whose default_factory would give another value on each read. Store the defaults"
            " with the table's rewrite(lambda row: row), or give the field a constant default such as None"
        )


class _Factory:
    """The `default_factory` of one field. It is tried when a row first lacks the field."""

    def __init__(self, attribute: str, default: Schema) -> None:
        self.attribute = attribute
        self._function: Callable[..., Any] = default["default_factory"]
        self._takes_data: bool = default.get("default_factory_takes_data", False)
        self._is_generated: bool | None = None

    def check(self, data: Mapping[str, Any]) -> None:
        """Raise if the default is generated. `data` has the object's other fields."""
        if self._is_generated is None:
            first = self._call(data)
            is_clock = not self._takes_data and _is_near_present(first)
            self._is_generated = is_clock or any(_difference(first, self._call(data)) for _ in range(_TRIAL_CALLS))
        if self._is_generated:
            raise MissingDefaultError(self.attribute)

    def checked_default(self, *data: Mapping[str, Any]) -> Any:
        """Takes the place of the factory in a schema."""
        self.check(data[0] if data else {})
        return self._function(*data)

    def _call(self, data: Mapping[str, Any]) -> Any:
        return self._function(data) if self._takes_data else self._function()


class GeneratedDefaults:
    """The fields of a type that have a factory. `decode` and `dump` are the type's own."""

    def __init__(
        self, schema: Schema, config: CoreConfig, decode: Callable[[bytes], Any], dump: Callable[[Any], bytes]
    ) -> None:
        self._decode = decode
        self._dump = dump
        self._definitions = {part["ref"]: part for part in schemas_in(schema) if "ref" in part}
        self._of_models: dict[type, list[_Factory]] = {}
        self._of_others: dict[int, _Factory] = {}  # by the id of the schema that has the default
        for part in schemas_in(schema):
            if part["type"] == "model" and not part.get("root_model"):
                if factories := _factories(class_fields(part)):
                    self._of_models[part["cls"]] = list(factories.values())
            elif part["type"] in ("dataclass-args", "typed-dict"):
                self._of_others |= _factories(fields_of(part))
        self.exist = bool(self._of_models or self._of_others)
        self._has_unions = any(part["type"] == "union" for part in schemas_in(schema))
        self._leads: dict[type, set[str]] = defaultdict(set)  # the attributes of a class that can hold such a model
        self._has_hidden = False
        for part in schemas_in(schema):
            if self.exist and part["type"] in ("model", "dataclass"):
                self._inspect_class(part)
        self._validate = SchemaValidator(self._copy(schema), config).validate_json if self._of_others else None

    def read(self, data: bytes) -> Any:
        """Decode a row, or raise MissingDefaultError."""
        try:
            value = self._decode(data) if self._validate is None else self._validate(data, by_name=True)
        except MissingDefaultError:
            if not self._has_unions:  # else the row may belong to another member
                raise
            value = self._decode(data)
            self._compare_with_second_read(value, data)
        if self._has_hidden and self._dump(value) != data:
            self._compare_with_second_read(value, data)
        if self._of_models:
            self._check_models(value)
        return value

    def _inspect_class(self, schema: Schema) -> None:
        fields = {"root": schema} if schema.get("root_model") else class_fields(schema)
        for attribute, field in fields.items():
            if any(part.get("cls") in self._of_models for part in self._reachable(field["schema"])):
                self._leads[schema["cls"]].add(attribute)
        if hasattr(schema["cls"], "__pydantic_validator__"):
            self._has_hidden |= any(id(part) in self._of_others for part in self._reachable(schema))

    def _reachable(self, schema: Schema) -> Iterator[Schema]:
        pending = [schema]
        seen = set()
        while pending:
            for part in schemas_in(pending.pop()):
                yield part
                if part["type"] == "definition-ref" and part["schema_ref"] not in seen:
                    seen.add(part["schema_ref"])
                    pending.append(self._definitions[part["schema_ref"]])

    def _copy(self, part: Any) -> Any:
        if type(part) in (list, tuple):
            return type(part)(map(self._copy, part))
        if type(part) is not dict:
            return part
        is_default = part.get("type") == "default"
        copy = {name: inner if is_default and name == "default" else self._copy(inner) for name, inner in part.items()}
        if id(part) in self._of_others:
            copy["default_factory"] = self._of_others[id(part)].checked_default
        return copy

    def _check_models(self, part: Any) -> None:
        kind = type(part)
        factories = self._of_models.get(kind, ())
        for factory in factories:
            if factory.attribute not in part.__pydantic_fields_set__:
                factory.check(part.__dict__)
        if kind in self._leads:
            for attribute in self._leads[kind]:
                self._check_models(getattr(part, attribute))
        elif not factories and isinstance(part, _COLLECTIONS):
            for member in part.values() if isinstance(part, Mapping) else part:
                self._check_models(member)

    def _compare_with_second_read(self, value: Any, data: bytes) -> None:
        if change := _difference(value, self._decode(data)):
            names = {step.key if isinstance(step, EntryStep) else step for step in change.path}
            for factory in self._of_others.values():
                if factory.attribute in names:
                    raise MissingDefaultError(factory.attribute)


def _factories(fields: Mapping[str, Schema]) -> dict[int, _Factory]:
    """By the id of the schema that has the default. No rewrite would store an excluded field."""
    factories = {}
    for attribute, field in fields.items():
        part = field["schema"]
        while part["type"].startswith("function-") and "schema" in part:  # validators may wrap the default
            part = part["schema"]
        is_stored = not field.get("serialization_exclude")
        if is_stored and part.get("default_factory") not in (None, *_CONSTANT_FACTORIES):
            factories[id(part)] = _Factory(attribute, part)
    return factories


def _difference(first: Any, second: Any) -> Change | None:
    try:
        return first_change(first, second)
    except ValueError:  # numpy's arrays have no truth value
        return None


def _is_near_present(default: Any) -> bool:
    """Whether this looks like a clock's reading. One such as `date.today` changes too slowly for trial calls."""
    if isinstance(default, int | float):  # Unix time, in seconds or milliseconds
        return any(abs(default - time.time() * unit) < _CLOCK_RANGE_DAYS * 86_400 * unit for unit in (1, 1000))
    try:
        day = date.fromisoformat(str(default)[:10]) if isinstance(default, date | str) else None
    except ValueError:
        return False
    return day is not None and abs((day - datetime.now(UTC).date()).days) < _CLOCK_RANGE_DAYS
