"""The names under which the fields of a pydantic core schema are stored and read. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from flotta.errors import InvalidArgumentError

Schema = Mapping[str, Any]


def schemas_in(schema: Any) -> Iterator[Schema]:
    """The schema and all that it contains, parents first."""
    if isinstance(schema, dict) and isinstance(schema.get("type"), str):
        yield schema
        schema = [part for name, part in schema.items() if name not in ("default", "metadata")]  # these hold user data
    if isinstance(schema, dict):
        schema = list(schema.values())
    if isinstance(schema, list | tuple):
        for part in schema:
            yield from schemas_in(part)


def has_fields(schema: Schema) -> bool:
    return schema["type"] in ("dataclass-args", "model-fields", "typed-dict")


def fields_of(schema: Schema) -> Mapping[str, Schema]:
    """By attribute name."""
    if schema["type"] == "dataclass-args":
        return {field["name"]: field for field in schema["fields"]}
    return schema["fields"] if has_fields(schema) else {}


def stored_name(attribute: str, field: Schema, by_alias: bool) -> str:
    return str(field.get("serialization_alias", attribute)) if by_alias else attribute


def all_names(attribute: str, field: Schema) -> set[str]:
    """The attribute and its aliases."""
    return {attribute, field.get("serialization_alias", attribute), *_validation_aliases(attribute, field)}


def _validation_aliases(attribute: str, field: Schema) -> set[str]:
    """The schema has a name, a path, or a list of paths."""
    alias = field.get("validation_alias", attribute)
    if isinstance(alias, str):
        return {alias}
    paths = [alias] if isinstance(alias[0], str) else alias
    return {".".join(map(str, path)) for path in paths}


def class_fields(class_schema: Schema) -> Mapping[str, Schema]:
    return fields_of(next(filter(has_fields, schemas_in(class_schema)), class_schema))


def _renames(class_schema: Schema, by_alias: bool) -> dict[str, str]:
    """The stored name for each other name that the class reads."""
    reads_aliases = class_schema.get("config", {}).get("validate_by_alias", True)
    names: dict[str, str] = {}
    for attribute, field in class_fields(class_schema).items():
        aliases = _validation_aliases(attribute, field) if reads_aliases else set()
        names |= dict.fromkeys([attribute, *aliases], stored_name(attribute, field, by_alias))
    stored = set(names.values())
    return {name: names[name] for name in names if name not in stored}


def _attributes_by_alias(class_schema: Schema) -> dict[str, str]:
    """Refuses an alias that the class does not read: an update would replace the stored value with the default."""
    reads_aliases = class_schema.get("config", {}).get("validate_by_alias", True)
    fields = class_fields(class_schema)
    attributes: dict[str, str] = {}
    for attribute, field in fields.items():
        name = stored_name(attribute, field, by_alias=True)
        if name != attribute and not (reads_aliases and name in _validation_aliases(attribute, field)):
            advice = f"use Field(alias={name!r})" if reads_aliases else "remove validate_by_alias=False"
            raise InvalidArgumentError(
                f"by_alias would store field {attribute!r} under {name!r}, which its class does not read; {advice}"
            )
        if name in fields and stored_name(name, fields[name], by_alias=True) != name:  # decoding falls back to names
            raise InvalidArgumentError(
                f"by_alias would store field {attribute!r} under {name!r}, which field {name!r} would read too; "
                f"rename the attribute {name!r}"
            )
        if name in attributes:
            raise InvalidArgumentError(
                f"by_alias would store both {attributes[name]!r} and {attribute!r} under {name!r}"
            )
        attributes[name] = attribute
    return attributes


class FieldNames:
    """A summary of all classes in a schema."""

    def __init__(self, root: Schema, by_alias: bool) -> None:
        self.stored: set[str] = set()
        self.has_aliases = False
        self.attributes: dict[type, dict[str, str]] = {}  # by class and stored name; empty without `by_alias`
        self.renames: dict[type, dict[str, str]] = {}  # by the type of a value, so all TypedDicts share `dict`
        self.all_renames: dict[str, str] = {}  # for JSON whose class is not known
        self._typed_dicts: set[tuple[frozenset[str], frozenset[str]]] = set()  # the required keys of each, and all
        for schema in schemas_in(root):
            if schema["type"] == "typed-dict":
                required = frozenset(name for name, field in schema["fields"].items() if field.get("required"))
                self._typed_dicts.add((required, frozenset(schema["fields"])))
            for attribute, field in fields_of(schema).items():
                self.stored.add(stored_name(attribute, field, by_alias))
                self.has_aliases |= len(all_names(attribute, field)) > 1
            if schema["type"] not in ("model", "dataclass", "typed-dict") or schema.get("root_model"):
                continue
            if renames := _renames(schema, by_alias):
                kind = dict if schema["type"] == "typed-dict" else schema["cls"]
                self.renames.setdefault(kind, {}).update(renames)
                self.all_renames |= renames
            if by_alias:
                attributes = _attributes_by_alias(schema)
                if "cls" in schema:
                    self.attributes[schema["cls"]] = attributes

    def is_typed_dict(self, value: Mapping[Any, Any]) -> bool:
        """Whether `value` has the keys of one of the schema's TypedDicts, whose instances are plain dicts."""
        return any(required <= value.keys() <= keys for required, keys in self._typed_dicts)
